#pragma once

#include <map>
#include <memory>
#include <string>
#include <string_view>

#include "backup/store/keys.h"
#include "backup/store/object_store.h"

namespace sluice::backup {

/// A parsed backup URL (docs/guides/stores.md).
struct Location {
  std::string scheme;   ///< s3, gs, abs or file
  std::string account;  ///< for abs
  std::string bucket;   ///< empty for a directory
  /// The absolute directory, or the prefix in the bucket. It has no slash at its end.
  std::string path;
  std::map<std::string, std::string> options;
  bool is_root = false;  ///< it is known to be a whole backup, and not a database or a directory in one

  /// Parses s3://BUCKET/PREFIX?OPTIONS, the same with gs://BUCKET or abs://ACCOUNT@CONTAINER, or
  /// file:///DIRECTORY. A path after the last option extends the prefix, so that URL/NAME works for any URL.
  /// Errc::invalid_argument names the mistake.
  static Result<Location> parse(std::string_view url);
  /// The URL without its options.
  std::string url() const;
  /// Returns an empty string for an option that is not set.
  std::string option(const std::string& name) const;
  /// The option limit-upload, in bytes a second; 0 if it is not set.
  std::uint64_t upload_limit() const;
};

/// Does not contact the store. Each request is tried `attempts` times after temporary errors. If `keys` is an
/// error, the store fails every read and write with it.
Result<std::unique_ptr<ObjectStore>> open_store(const Location& location, int attempts,
                                                const Result<Keys>& keys = Keys());

/// Turns a database's name into a valid object key. Percent-encodes '%', control characters and, in a name
/// that is not UTF-8, all bytes above 127. Names of Sluice's own objects are encoded too.
std::string key_of_name(std::string_view name);

}  // namespace sluice::backup
