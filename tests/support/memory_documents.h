// A DocumentStore in memory whose answers can get lost, for tests of what is built on it.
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

/// What happens to a write.
enum class WriteFault {
  none,
  lose_answer,  ///< written, Errc::unavailable
  lose_write,   ///< not written, Errc::unavailable
  sent_twice,   ///< written, then compared with itself: Errc::busy
  late,         ///< Errc::deadline; written when deliver_late() is called, if its version is still there
};

/// The documents that several nodes share. Thread-safe.
class MemoryDocuments {
 public:
  using Document = cluster::Document;
  using DocumentName = cluster::DocumentName;

  Document read(DocumentName name);
  /// An empty string: the version is not there.
  std::string write(DocumentName name, const Document& document);
  void put(DocumentName name, std::string text);  ///< whatever is there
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

/// One node's way to them.
class MemoryStore final : public cluster::DocumentStore {
 public:
  /// `fault` is asked before each write. `answering` is called when a request was carried out, before its
  /// answer arrives.
  MemoryStore(MemoryDocuments& documents, std::function<WriteFault()> fault, std::function<void()> answering)
      : documents_(documents), fault_(std::move(fault)), answering_(std::move(answering)) {}

  std::string type() const override { return "memory"; }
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
