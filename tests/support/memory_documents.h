// An in-memory DocumentStore that can lose writes and responses.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/mutex.h"
#include "cluster/lease/document_store.h"

namespace sluice::testing {

/// The fault to inject into a write.
enum class WriteFault {
  none,
  lose_answer,  ///< written, Errc::unavailable
  lose_write,   ///< not written, Errc::unavailable
  sent_twice,   ///< written, but the retry conflicts: Errc::busy
  late,         ///< Errc::deadline; deliver_late() writes it if the version still matches
};

/// The documents that several nodes share. Thread-safe.
class MemoryDocuments {
 public:
  using Document = cluster::Document;
  using DocumentName = cluster::DocumentName;

  Document read(DocumentName name);
  /// Returns the new version, or "" if the document's version is not current.
  std::string write(DocumentName name, const Document& document);
  void put(DocumentName name, std::string text);  ///< writes unconditionally
  void remove(DocumentName name);
  void later(DocumentName name, const Document& document);
  void deliver_late();
  bool wrote_a_text_twice();

 private:
  std::string write_locked(DocumentName name, const Document& document) REQUIRES(mutex_);

  Mutex mutex_;
  std::uint64_t version_ GUARDED_BY(mutex_) = 0;
  std::map<DocumentName, Document> documents_ GUARDED_BY(mutex_);
  std::deque<std::pair<DocumentName, Document>> late_ GUARDED_BY(mutex_);
  std::set<std::string> texts_ GUARDED_BY(mutex_);
  bool twice_ GUARDED_BY(mutex_) = false;
};

/// One node's client for the shared documents.
class MemoryStore final : public cluster::DocumentStore {
 public:
  /// Calls `fault` before each write, and `answering` between the execution of a request and its response.
  MemoryStore(MemoryDocuments& documents, std::function<WriteFault()> fault, std::function<void()> answering)
      : documents_(documents), fault_(std::move(fault)), answering_(std::move(answering)) {}

  Result<cluster::Document> read(cluster::DocumentName name, MonotonicTime deadline) override;
  Result<std::string> write(cluster::DocumentName name, const cluster::Document& document,
                            const cluster::LeaseView* view, MonotonicTime deadline) override;
  Result<void> watch(const std::function<bool(const cluster::Document&)>& seen,
                     MonotonicTime deadline) override;
  void cancel() override {}

 private:
  MemoryDocuments& documents_;
  const std::function<WriteFault()> fault_;
  const std::function<void()> answering_;
};

}  // namespace sluice::testing
