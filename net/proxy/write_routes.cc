#include "net/proxy/write_routes.h"

#include <algorithm>
#include <ranges>

namespace sluice::net {
namespace {

constexpr unsigned kWritesToLearn = 3;
constexpr unsigned kForwardsPerTrial = 15;
constexpr std::size_t kMostRoutes = 1000;
constexpr std::size_t kLongestRoute = 200;
constexpr auto kStrayReport = std::chrono::minutes(10);

// A version, such as v2, is no ID.
bool looks_like_id(std::string_view part) {
  constexpr std::size_t kShortestToken = 8;
  const auto is_digit = [](char c) { return c >= '0' && c <= '9'; };
  return !part.empty() &&
         (is_digit(part.front()) || (part.size() >= kShortestToken && std::ranges::any_of(part, is_digit)));
}

}  // namespace

std::string route_of(std::string_view target) {
  std::string route;
  for (const auto piece :
       std::views::split(target.substr(0, std::min(target.find('?'), kLongestRoute)), '/')) {
    const std::string_view part(piece);
    route.append(looks_like_id(part) ? "*" : part).push_back('/');
  }
  if (!route.empty()) route.pop_back();
  return route;
}

bool WriteRoutes::sends_to_primary(const std::string& route) {
  const MutexLock lock(mutex_);
  const auto found = routes_.find(route);
  if (found == routes_.end() || found->second.writes < kWritesToLearn) return false;
  return ++found->second.forwarded % (kForwardsPerTrial + 1) != 0;
}

void WriteRoutes::begin_request(std::uint64_t refusals) {
  const MutexLock lock(mutex_);
  note_stray_writes(refusals);
  ++running_;
}

void WriteRoutes::end_request(const std::string& route, bool has_written, std::uint64_t refusals) {
  const MutexLock lock(mutex_);
  --running_;
  explained_ = std::max(explained_, refusals);
  if (!has_written) {
    routes_.erase(route);
    return;
  }
  // Any client can invent paths, which must not keep the real ones from being learned.
  if (routes_.size() >= kMostRoutes && !routes_.contains(route))
    routes_.erase(std::ranges::min_element(
        routes_, {}, [](const auto& one) { return std::pair(one.second.writes, one.second.forwarded); }));
  Route& known = routes_[route];
  known.writes = std::min(known.writes + 1, kWritesToLearn);
}

std::vector<std::string> WriteRoutes::learned() const {
  const MutexLock lock(mutex_);
  std::vector<std::string> learned;
  for (const auto& [name, route] : routes_)
    if (route.writes >= kWritesToLearn) learned.push_back(name);
  return learned;
}

void WriteRoutes::note_stray_writes(std::uint64_t refusals) {
  if (running_ != 0 || refusals <= explained_) return;
  explained_ = refusals;
  stray_at_ = monotonic_now();
}

bool WriteRoutes::has_stray_writes(std::uint64_t refusals) {
  const MutexLock lock(mutex_);
  note_stray_writes(refusals);
  return monotonic_now() - kStrayReport < stray_at_;
}

}  // namespace sluice::net
