#include "replication/receiver/upstream_choice.h"

#include <utility>

#include "net/url/url.h"

namespace sluice::replication {

UpstreamChoice::UpstreamChoice(std::vector<std::string> configured, ClusterUrls known)
    : configured_(std::move(configured)), url_(configured_.at(0)) {
  learn(std::move(known));
  if (prefers_primary()) advance();
}

bool UpstreamChoice::is_configured() const {
  return std::ranges::contains(configured_, url_);
}

void UpstreamChoice::learn(ClusterUrls urls) {
  // A member's URL must not make this replica send its token without TLS.
  const auto is_unusable = [this](const std::string& url) {
    return net::parse_node_url(url).has_error() || net::is_https(url) != net::is_https(configured_.front());
  };
  std::erase_if(urls.members, is_unusable);
  if (is_unusable(urls.primary)) urls.primary.clear();
  if (urls.members.empty()) return;
  // A member without a replacement is likely to return, perhaps while this replica is away.
  constexpr std::size_t kUsualMembers = 3;
  for (const std::string& former : known_.members)
    if (urls.members.size() < kUsualMembers && !std::ranges::contains(urls.members, former))
      urls.members.push_back(former);
  if (urls.primary == url_) tried_primary_ = url_;
  known_ = std::move(urls);
}

std::vector<std::string> UpstreamChoice::candidates() const {
  std::vector<std::string> all = configured_;
  for (const std::string& url : known_.members)
    if (!std::ranges::contains(all, url)) all.push_back(url);
  return all;
}

void UpstreamChoice::note_success() {
  failures_ = 0;
  last_reached_ = url_;
}

bool UpstreamChoice::advance() {
  // A primary that was within reach gets another attempt if the next member names it.
  if (std::exchange(last_reached_, {}) == known_.primary) known_.primary = tried_primary_ = "";
  if (prefers_primary()) {
    url_ = tried_primary_ = known_.primary;
    return true;
  }
  const std::vector<std::string> all = candidates();
  const auto present = std::ranges::find(all, url_);
  url_ = present == all.end() || present + 1 == all.end() ? all.front() : *(present + 1);
  return ++failures_ % all.size() != 0;
}

}  // namespace sluice::replication
