#include "server/overview/peer_views.h"

#include <future>
#include <set>

#include "api/api_client.h"

namespace sluice::server {
namespace {

PeerView ask_peer(const std::string& url, const net::Credentials& credentials) {
  const ApiClient client({.url = url,
                          .credentials = credentials,
                          .connect_timeout_ms = 2000,
                          .transfer_timeout_ms = 2000,
                          .answer_timeout_ms = 3000,
                          .max_response_bytes = 4u << 20});
  const auto reply = client.get("/v1/cluster?local=1");
  if (reply.has_error()) return {url, make_error(Errc::unavailable, reply.error().message)};
  if (reply->status == 403) return {url, make_error(Errc::unsupported, expect_ok(reply).error().message)};
  if (const auto refused = expect_ok(reply); refused.has_error())
    return {url, make_error(Errc::protocol, refused.error().message)};
  return {url, parse_cluster_status(reply->body)};
}

}  // namespace

std::vector<PeerView> ask_peers(const NodeStatus& status, const net::Credentials& credentials) {
  std::set<std::string> urls{status.primary_url};
  if (status.election)
    for (const cluster::Member& member : status.election->members) urls.insert(member.url);
  std::vector<std::future<PeerView>> pending;
  for (const std::string& url : urls)
    if (!url.empty() && url != status.advertise_url)
      pending.push_back(std::async(std::launch::async, ask_peer, url, credentials));
  std::vector<PeerView> views;
  views.reserve(pending.size());
  for (auto& one : pending) views.push_back(one.get());
  return views;
}

}  // namespace sluice::server
