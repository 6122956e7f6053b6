#include "backup/store/location.h"

#include <fmt/format.h>

#include "backup/store/bucket_store.h"
#include "backup/store/encrypting_store.h"
#include "backup/store/file_store.h"
#include "base/utf8.h"

namespace sluice::backup {

std::string Location::url() const {
  if (bucket.empty()) return "file://" + path;
  return fmt::format("{}://{}{}{}{}{}", scheme, account, account.empty() ? "" : "@", bucket,
                     path.empty() ? "" : "/", path);
}

std::uint64_t Location::upload_limit() const {
  return parse_integer<std::uint64_t>(option("limit-upload")).value_or(0) << 10;
}

std::string Location::option(const std::string& name) const {
  const auto found = options.find(name);
  return found == options.end() ? std::string() : found->second;
}

Result<std::unique_ptr<ObjectStore>> open_store(const Location& location, int attempts,
                                                const Result<Keys>& keys) {
  TRY_ASSIGN(auto store,
             location.bucket.empty() ? open_file_store(location) : open_bucket_store(location, attempts));
  return with_encryption(std::move(store), location.is_root ? "" : key_of_name(location.path) + "/", keys);
}

std::string key_of_name(std::string_view name) {
  const bool utf8 = is_utf8(name);
  std::string key;
  for (const char c : name) {
    const auto byte = static_cast<unsigned char>(c);
    const bool plain = c != '%' && byte >= 0x20 && byte != 0x7f && (utf8 || byte < 0x80);
    key += plain ? std::string(1, c) : fmt::format("%{:02X}", byte);
  }
  if (is_reserved_directory(key.substr(0, key.find('/')))) key.replace(0, 1, "%2E");
  return key;
}

}  // namespace sluice::backup
