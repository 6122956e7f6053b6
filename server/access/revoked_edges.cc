#include "server/access/revoked_edges.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <ranges>

#include "config/config.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::server {

void RevokedEdges::start(const storage::Store& store, std::function<void()> on_change) {
  on_change_ = std::move(on_change);
  store_ = &store;
  const std::set<std::string> hosts = recorded();
  const MutexLock lock(mutex_);
  hosts_ = hosts;
}

std::set<std::string> RevokedEdges::recorded() const {
  const std::string attributes = store_.load()->manifest().find("").attributes;
  return split_list(storage::find_attribute(attributes, storage::kRevokedAttribute), " ") |
         std::ranges::to<std::set>();
}

void RevokedEdges::refresh() {
  std::set<std::string> hosts = recorded();
  {
    const MutexLock lock(mutex_);
    if (hosts == hosts_) return;
    hosts_ = std::move(hosts);
  }
  on_change_();
}

bool RevokedEdges::includes(const net::Certificate& certificate) const {
  const MutexLock lock(mutex_);
  return std::ranges::any_of(hosts_, [&](const std::string& host) { return certificate.names_host(host); });
}

Result<void> RevokedEdges::change(fuse::Capture& capture, const std::string& host, bool is_revoked) {
  // The other hidden attributes need the rest of storage::kMaxAttributeBytes.
  constexpr std::size_t kMostBytes = 2000;
  if (host.empty() ||
      !std::ranges::all_of(host, [](char c) { return c == ':' || is_plain_name(std::string{'a', c}); }))
    return make_error(Errc::invalid_argument, "give the edge replica's host name, as its certificate has it");
  const MutexLock changing(change_mutex_);
  std::set<std::string> hosts = recorded();
  if (is_revoked)
    hosts.insert(host);
  else if (hosts.erase(host) == 0)
    return make_error(Errc::not_found,
                      fmt::format("{} is not revoked; these are: {}", host, fmt::join(hosts, " ")));
  const std::string text = fmt::to_string(fmt::join(hosts, " "));
  if (text.size() > kMostBytes)
    return make_error(Errc::no_space,
                      "too many names are revoked; replace the certificate authority instead");
  return capture.commit_root_attribute(storage::kRevokedAttribute,
                                       text.empty() ? std::nullopt : std::optional(text));
}

}  // namespace sluice::server
