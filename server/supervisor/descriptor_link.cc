#include "server/supervisor/descriptor_link.h"

#include <fcntl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <cstdlib>
#include <optional>
#include <sstream>
#include <string_view>

#include "base/bytes.h"
#include "base/descriptor_passing.h"
#include "base/log.h"
#include "fuse/mount/mount.h"

namespace sluice::server {
namespace {

std::optional<std::string> take_variable(const char* name) {
  const char* value = std::getenv(name);
  if (value == nullptr) return std::nullopt;
  std::string text = value;
  ::unsetenv(name);
  return text;
}

std::optional<int> parse_number(std::string_view text) {
  const auto number = parse_integer<int>(text);
  return number && *number >= 0 ? number : std::nullopt;
}

UniqueFd own(int fd) {
  ::fcntl(fd, F_SETFD, FD_CLOEXEC);
  return UniqueFd(fd);
}

}  // namespace

std::unique_ptr<DescriptorLink> DescriptorLink::from_environment() {
  if (const auto text = take_variable(kSupervisorVariable)) {
    const std::size_t colon = text->find(':');
    const auto socket = parse_number(std::string_view(*text).substr(0, colon));
    const auto list =
        colon == std::string::npos ? std::nullopt : parse_number(std::string_view(*text).substr(colon + 1));
    if (!socket || !list) return nullptr;
    std::unique_ptr<DescriptorLink> link(new DescriptorLink);
    link->socket_ = own(*socket);
    link->take_list(own(*list).get());
    return link;
  }
  return nullptr;
}

Result<std::unique_ptr<DescriptorLink>> DescriptorLink::to_service_manager() {
  const auto path = take_variable("NOTIFY_SOCKET");
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  if (!path || path->size() < 2 || path->size() >= sizeof address.sun_path)
    return make_error(Errc::invalid_argument,
                      "hot-restart: systemd requires a systemd service with Type=notify and "
                      "FileDescriptorStoreMax= (see deploy/systemd)");
  path->copy(address.sun_path, path->size());
  if (address.sun_path[0] == '@') address.sun_path[0] = '\0';  // abstract socket address
  std::unique_ptr<DescriptorLink> link(new DescriptorLink);
  link->service_manager_ = true;
  link->socket_ = UniqueFd(::socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0));
  const auto size = static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + path->size());
  if (!link->socket_ ||
      ::connect(link->socket_.get(), reinterpret_cast<const sockaddr*>(&address), size) != 0)
    return errno_error("connect to the service manager at " + *path, errno);
  link->take_passed();
  return link;
}

// See sd_listen_fds_with_names(3). Descriptors with unknown names are never used.
void DescriptorLink::take_passed() {
  constexpr int kFirst = 3;
  const auto pid = take_variable("LISTEN_PID");
  const auto count = take_variable("LISTEN_FDS");
  std::istringstream names(take_variable("LISTEN_FDNAMES").value_or(""));
  if (!pid || parse_number(*pid) != ::getpid() || !count) return;
  std::string name;
  MutexLock lock(mutex_);
  for (int fd = kFirst; fd < kFirst + parse_number(*count).value_or(0); ++fd) {
    if (!std::getline(names, name, ':')) name = "unknown";
    unclaimed_[name] = own(fd);
  }
}

void DescriptorLink::drop_unclaimed() {
  MutexLock lock(mutex_);  // held throughout, so that keep() cannot reuse a name that is about to be dropped
  for (const auto& [name, fd] : unclaimed_) drop(name);
  unclaimed_.clear();
}

void DescriptorLink::take_list(int list_fd) {
  std::string text;
  std::array<char, 65536> buffer{};
  for (off_t at = 0;;) {
    const ssize_t n = ::pread(list_fd, buffer.data(), buffer.size(), at);
    if (n <= 0) break;
    text.append(buffer.data(), static_cast<std::size_t>(n));
    at += n;
  }
  std::istringstream lines(text);
  int fd = -1;
  std::string name;
  MutexLock lock(mutex_);
  while (lines >> fd >> name) unclaimed_[name] = own(fd);
}

bool DescriptorLink::has(const std::string& name) const {
  MutexLock lock(mutex_);
  return unclaimed_.contains(name);
}

std::vector<std::string> DescriptorLink::list(const std::string& prefix) const {
  MutexLock lock(mutex_);
  std::vector<std::string> names;
  for (const auto& [name, fd] : unclaimed_)
    if (name.starts_with(prefix)) names.push_back(name);
  return names;
}

int DescriptorLink::peek(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto it = unclaimed_.find(name);
  return it == unclaimed_.end() ? -1 : it->second.get();
}

UniqueFd DescriptorLink::take(const std::string& name) {
  MutexLock lock(mutex_);
  const auto it = unclaimed_.find(name);
  if (it == unclaimed_.end()) return {};
  UniqueFd fd = std::move(it->second);
  unclaimed_.erase(it);
  return fd;
}

Result<void> DescriptorLink::keep(const std::string& name, int fd) {
  MutexLock lock(mutex_);
  unclaimed_.erase(name);
  TRY(send("FDSTOREREMOVE=1\nFDNAME=" + name, -1));
  // The service manager must never poll a file on the mount: it would block on the node that it has to start.
  // Polling the connection itself is safe.
  const bool pollable = !service_manager_ || name == fuse::kConnectionName;
  return send("FDSTORE=1\nFDNAME=" + name + (pollable ? "" : "\nFDPOLL=0"), fd);
}

void DescriptorLink::drop(const std::string& name) {
  const auto sent = send("FDSTOREREMOVE=1\nFDNAME=" + name, -1);
  if (sent.has_error()) LOG_WARN("{}", sent.error().message);
}

Result<void> DescriptorLink::notify(const std::string& text) const {
  return send(text, -1);
}

Result<void> DescriptorLink::send(const std::string& text, int fd) const {
  const auto sent = send_with_fd(socket_.get(), fd, as_bytes(text));
  if (!sent.has_error()) return {};
  return errno_error("send '" + text.substr(0, text.find('\n')) + "' to the supervisor or systemd",
                     sent.error().sys_errno);
}

}  // namespace sluice::server
