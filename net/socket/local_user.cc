#include "net/socket/local_user.h"

#include <fmt/format.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <sys/socket.h>

#include <array>
#include <cstring>
#include <fstream>
#include <sstream>

namespace sluice::net {
namespace {

/// The client's socket, with both addresses in the same family.
struct SocketId {
  tcp::endpoint own;
  tcp::endpoint remote;
};

struct SocketOwner {
  std::uint32_t uid = 0;
  std::uint64_t inode = 0;  ///< 0 once the process has closed the socket; the kernel then reports uid 0
};

std::array<std::uint32_t, 4> address_words(const tcp::endpoint& endpoint) {
  std::array<std::uint32_t, 4> words{};
  if (endpoint.address().is_v4())
    std::memcpy(words.data(), endpoint.address().to_v4().to_bytes().data(), 4);
  else
    std::memcpy(words.data(), endpoint.address().to_v6().to_bytes().data(), 16);
  return words;
}

std::optional<SocketOwner> ask_sock_diag(const SocketId& id) {
  const UniqueFd netlink(::socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_SOCK_DIAG));
  struct {
    nlmsghdr header;
    inet_diag_req_v2 body;
  } request{};
  request.header = {sizeof request, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0};
  request.body.sdiag_family = id.own.address().is_v4() ? AF_INET : AF_INET6;
  request.body.sdiag_protocol = IPPROTO_TCP;
  request.body.idiag_states = ~0U;
  inet_diag_sockid& wanted = request.body.id;
  wanted.idiag_sport = htons(id.own.port());
  wanted.idiag_dport = htons(id.remote.port());
  std::memcpy(wanted.idiag_src, address_words(id.own).data(), sizeof wanted.idiag_src);
  std::memcpy(wanted.idiag_dst, address_words(id.remote).data(), sizeof wanted.idiag_dst);
  wanted.idiag_cookie[0] = wanted.idiag_cookie[1] = INET_DIAG_NOCOOKIE;
  struct {
    nlmsghdr header;
    inet_diag_msg body;
  } reply{};
  if (::send(netlink.get(), &request, sizeof request, 0) != sizeof request ||
      ::recv(netlink.get(), &reply, sizeof reply, MSG_DONTWAIT) != sizeof reply ||
      reply.header.nlmsg_type != SOCK_DIAG_BY_FAMILY)
    return std::nullopt;
  // Without an exact match, the kernel returns a socket that listens on the client's port.
  if (reply.body.id.idiag_dport != wanted.idiag_dport) return SocketOwner{};
  return SocketOwner{reply.body.idiag_uid, reply.body.idiag_inode};
}

std::string proc_address(const tcp::endpoint& endpoint, bool in_tcp6) {
  auto words = address_words(endpoint);
  if (!in_tcp6) return fmt::format("{:08X}:{:04X}", words[0], endpoint.port());
  if (endpoint.address().is_v4()) words = {0, 0, htonl(0xffff), words[0]};
  return fmt::format("{:08X}:{:04X}", fmt::join(words, ""), endpoint.port());
}

std::optional<SocketOwner> search_proc(const SocketId& id, bool in_tcp6) {
  const std::string wanted = ": " + proc_address(id.own, in_tcp6) + " " + proc_address(id.remote, in_tcp6);
  std::ifstream table(in_tcp6 ? "/proc/net/tcp6" : "/proc/net/tcp");
  for (std::string line; std::getline(table, line);) {
    const std::size_t at = line.find(wanted);
    if (at == std::string::npos) continue;
    std::istringstream columns(line.substr(at + wanted.size()));
    std::string skipped;
    SocketOwner owner;
    if (columns >> skipped >> skipped >> skipped >> skipped >> owner.uid >> skipped >> owner.inode)
      return owner;
  }
  return std::nullopt;
}

}  // namespace

std::optional<std::uint32_t> local_user(Socket& socket) {
  error_code error;
  SocketId id{socket.peer(), socket.tcp_socket().local_endpoint(error)};
  if (error || !id.own.address().is_loopback()) return std::nullopt;
  if (id.own.address().is_v4() && id.remote.address().is_v6())
    id.remote.address(asio::ip::make_address_v4(asio::ip::v4_mapped, id.remote.address().to_v6()));
  auto owner = ask_sock_diag(id);
  if (!owner && id.own.address().is_v4()) owner = search_proc(id, false);
  if (!owner) owner = search_proc(id, true);
  if (!owner || owner->inode == 0) return std::nullopt;
  return owner->uid;
}

}  // namespace sluice::net
