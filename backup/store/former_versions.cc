#include "backup/store/former_versions.h"

#include <algorithm>

namespace sluice::backup {
namespace {

using Versions = std::vector<net::ObjectVersion>;

struct Expired {
  Versions former;
  /// They go last, because an object would otherwise return in a former version.
  Versions latest_marks;
};

/// `versions` are all of one key. One without a time counts as new.
void find_expired(Versions versions, std::int64_t before_ms, Expired& expired) {
  const auto time_of = [](const net::ObjectVersion& version) {
    return version.modified_ms.value_or(INT64_MAX);
  };
  std::ranges::sort(versions, std::greater(), [&](const net::ObjectVersion& version) {
    return std::pair(version.is_latest, time_of(version));
  });
  // Otherwise the key has changed between two pages.
  if (std::ranges::count(versions, true, &net::ObjectVersion::is_latest) != 1) return;
  const auto current_then = std::ranges::find_if(
      versions, [&](const net::ObjectVersion& version) { return time_of(version) < before_ms; });
  if (current_then == versions.end()) return;
  expired.former.insert(expired.former.end(), current_then + 1, versions.end());
  if (current_then->is_latest && current_then->is_deletion) expired.latest_marks.push_back(*current_then);
}

}  // namespace

Result<void> remove_former_versions(const net::BucketClient& client, net::BucketClient::Send send,
                                    const FormerVersions& which) {
  std::map<std::string, Versions> keys;
  for (std::optional<net::ObjectVersion> after(std::in_place); after;) {
    TRY_ASSIGN(net::VersionListing page, client.list_versions(which.prefix, *after, send));
    after = std::move(page.last);
    for (net::ObjectVersion& version : page.versions)
      if (version.key.starts_with(which.prefix)) keys[version.key].push_back(std::move(version));
    Expired expired;
    // The next page may have more of the last key.
    while (keys.size() > (after ? 1 : 0)) {
      auto complete = keys.extract(keys.begin());
      TRY_ASSIGN(const bool is_included, which.includes(complete.key()));
      if (is_included) find_expired(std::move(complete.mapped()), which.before_ms, expired);
    }
    TRY(client.remove_versions(expired.former, send));
    TRY(client.remove_versions(expired.latest_marks, send));
  }
  return {};
}

}  // namespace sluice::backup
