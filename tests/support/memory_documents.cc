#include "tests/support/memory_documents.h"

#include <utility>

namespace sluice::testing {

using cluster::Document;
using cluster::DocumentName;

Document MemoryDocuments::read(DocumentName name) {
  const MutexLock lock(mutex_);
  return documents_[name];
}

std::string MemoryDocuments::write(DocumentName name, const Document& document) {
  const MutexLock lock(mutex_);
  return write_locked(name, document);
}

std::string MemoryDocuments::write_locked(DocumentName name, const Document& document) {
  if (documents_[name].version != document.version) return "";
  twice_ = !texts_.insert(document.text).second || twice_;
  documents_[name] = {document.text, "v" + std::to_string(++version_)};
  return documents_[name].version;
}

void MemoryDocuments::put(DocumentName name, std::string text) {
  const MutexLock lock(mutex_);
  documents_[name] = {std::move(text), "v" + std::to_string(++version_)};
}

void MemoryDocuments::remove(DocumentName name) {
  const MutexLock lock(mutex_);
  documents_[name] = {};
}

void MemoryDocuments::later(DocumentName name, const Document& document) {
  const MutexLock lock(mutex_);
  late_.emplace_back(name, document);
}

void MemoryDocuments::deliver_late() {
  const MutexLock lock(mutex_);
  for (const auto& [name, document] : late_) write_locked(name, document);
  late_.clear();
}

bool MemoryDocuments::wrote_a_text_twice() {
  const MutexLock lock(mutex_);
  return twice_;
}

Result<Document> MemoryStore::read(DocumentName name, MonotonicTime) {
  Document document = documents_.read(name);
  answering_();
  return document;
}

Result<std::string> MemoryStore::write(DocumentName name, const Document& document, const cluster::LeaseView*,
                                       MonotonicTime) {
  const WriteFault fault = fault_();
  if (fault == WriteFault::late) {
    documents_.later(name, document);
    return make_error(Errc::deadline, "no answer in time");
  }
  if (fault == WriteFault::lose_write) return make_error(Errc::unavailable, "no connection was made");
  std::string version = documents_.write(name, document);
  answering_();
  if (fault == WriteFault::lose_answer) return make_error(Errc::unavailable, "the answer was lost");
  if (fault == WriteFault::sent_twice || version.empty())
    return make_error(Errc::busy, "changed by another writer");
  return version;
}

Result<void> MemoryStore::watch(const std::function<bool(const Document&)>&, MonotonicTime) {
  return make_error(Errc::unsupported, "memory does not tell of changes");
}

}  // namespace sluice::testing
