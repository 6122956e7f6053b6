#include "backup/store/name_limits.h"

#include <fmt/format.h>

#include <algorithm>
#include <boost/algorithm/string.hpp>
#include <climits>
#include <vector>

#include "net/bucket/blob_name.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kLongestBucketKey = 1024;
/// In an account with a hierarchical namespace. Its 63 segments include the account and the container.
constexpr std::size_t kMostBlobSegments = 61;
/// The longest key below a database's directory.
constexpr std::string_view kLongestObject = "/ltx/9/0000000000000001-0000000000000001.ltx";

/// MinIO trims white space before it looks for "." and "..".
bool resembles_dots(const std::string& key) {
  std::vector<std::string> parts;
  boost::split(parts, key, boost::is_any_of("/"));
  return std::ranges::any_of(parts, [](const std::string& part) {
    const std::string trimmed = boost::trim_copy(part);
    return trimmed == "." || trimmed == "..";
  });
}

}  // namespace

Result<void> check_fits(const Location& location, std::string_view database_name) {
  const auto refusal = [&location](Errc code, const std::string& what) {
    return make_error(
        code, fmt::format("the backup at {} cannot hold a database whose path {}; choose another name",
                          location.url(), what));
  };
  const bool is_azure = location.scheme == "abs";
  const auto stored = [is_azure](const std::string& key) { return is_azure ? net::blob_name(key) : key; };
  const std::string prefix = location.path.empty() ? "" : stored(key_of_name(location.path) + "/");
  const std::string own = stored(key_of_name(database_name) + std::string(kLongestObject));
  const std::string key = prefix + own;

  const std::size_t longest = location.bucket.empty() ? PATH_MAX - 1 : kLongestBucketKey;
  if (key.size() > longest)
    return refusal(Errc::too_large,
                   fmt::format("has more than {} bytes after percent-encoding",
                               longest - std::min(longest, prefix.size() + kLongestObject.size())));
  // Also in a bucket, because MinIO and rclone keep objects as files, and users copy buckets to directories.
  std::vector<std::string> parts;
  boost::split(parts, own, boost::is_any_of("/"));
  if (std::ranges::any_of(parts, [](const std::string& part) { return part.size() > NAME_MAX; }))
    return refusal(Errc::too_large,
                   fmt::format("has a part of more than {} bytes after percent-encoding", NAME_MAX));

  if (is_azure && static_cast<std::size_t>(std::ranges::count(key, '/')) >= kMostBlobSegments)
    return refusal(Errc::too_large, "has so many directories");
  if (is_azure && net::has_unreliable_character(own))
    return refusal(Errc::invalid_argument, "has a control, private or special character of Unicode");
  if (location.scheme == "gs" && key.starts_with(".well-known/acme-challenge/"))
    return refusal(Errc::invalid_argument, "begins with .well-known/acme-challenge");
  // SeaweedFS stores it as a slash, which would mix the objects of two databases.
  if (location.scheme == "s3" && own.find('\\') != std::string::npos)
    return refusal(Errc::invalid_argument, "has a backslash");
  if (location.scheme == "s3" && resembles_dots(own))
    return refusal(Errc::invalid_argument, "has . or .. between spaces");
  return {};
}

}  // namespace sluice::backup
