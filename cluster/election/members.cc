#include "cluster/election/members.h"

#include <netdb.h>

#include <algorithm>
#include <boost/url.hpp>
#include <memory>
#include <set>

namespace sluice::cluster {
namespace {

std::string numeric(const addrinfo& address) {
  char host[NI_MAXHOST] = "";
  if (::getnameinfo(address.ai_addr, address.ai_addrlen, host, sizeof host, nullptr, 0, NI_NUMERICHOST) != 0)
    return "";
  return address.ai_family == AF_INET6 ? "[" + std::string(host) + "]" : host;
}

}  // namespace

std::vector<std::string> resolve_members(const std::vector<std::string>& urls, const std::string& own_url) {
  if (std::ranges::count(urls, own_url) != 0) return urls;
  std::vector<std::string> members;
  for (const std::string& url : urls) {
    const auto parsed = boost::urls::parse_uri(url);
    if (parsed.has_error() || parsed->host_type() != boost::urls::host_type::name) {
      members.push_back(url);
      continue;
    }
    addrinfo hints{};
    hints.ai_socktype = SOCK_STREAM;
    addrinfo* found = nullptr;
    std::set<std::string> addresses;
    if (::getaddrinfo(std::string(parsed->host()).c_str(), nullptr, &hints, &found) == 0) {
      const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owner(found, &::freeaddrinfo);
      for (const addrinfo* address = found; address != nullptr; address = address->ai_next)
        addresses.insert(numeric(*address));
    }
    if (addresses.size() < 2) {
      members.push_back(url);
      continue;
    }
    for (const std::string& address : addresses) {
      const std::string port(parsed->port());
      members.push_back(std::string(parsed->scheme()) + "://" + address + (port.empty() ? "" : ":" + port));
    }
  }
  return members;
}

void ask_all(Tasks& tasks, const std::vector<Member>& members, FunctionRef<void(const Member&)> ask) {
  std::vector<std::unique_ptr<Tasks::Task>> requests;  // the destructors join the threads
  requests.reserve(members.size());
  for (const Member& member : members)
    requests.push_back(tasks.start("ask-member", [&ask, &member] { ask(member); }));
}

}  // namespace sluice::cluster
