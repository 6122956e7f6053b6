#include "backup/store/object_store.h"

#include <algorithm>

namespace sluice::backup {

Result<void> ObjectStore::read(const std::string& key, std::uint64_t offset, ByteSpan out) {
  TRY_ASSIGN(const std::size_t size, read_some(key, offset, out));
  if (size < out.size()) return make_error(Errc::corrupt, url() + "/" + key + " is truncated");
  return {};
}

Result<void> ObjectStore::put(const std::string& key, ByteView content, std::int64_t timestamp_ms,
                              IfExists if_exists) {
  TRY_ASSIGN(const auto writer, create(key, timestamp_ms, if_exists));
  TRY(writer->write(content));
  return writer->finish();
}

Result<Bytes> ObjectStore::get(const std::string& key) {
  TRY_ASSIGN(const auto objects, list(key.substr(0, key.rfind('/') + 1), ""));
  const auto found = std::ranges::find(objects, key, &ObjectInfo::key);
  if (found == objects.end()) return make_error(Errc::not_found, url() + "/" + key + " is missing");
  if (found->size > kMaxReadBytes) return make_error(Errc::corrupt, url() + "/" + key + " is too large");
  // The listed size is not authenticated. Asking for one more byte makes an encrypted object prove its end.
  // A bucket reports an empty plain object as truncated, and the callers ignore both.
  Bytes content(std::min<std::size_t>(found->size + 1, kMaxReadBytes));
  TRY_ASSIGN(const std::size_t size, read_some(key, 0, content));
  if (size < found->size) return make_error(Errc::corrupt, url() + "/" + key + " is truncated");
  content.resize(found->size);
  return content;
}

}  // namespace sluice::backup
