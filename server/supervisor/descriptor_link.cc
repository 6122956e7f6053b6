#include "server/supervisor/descriptor_link.h"

#include <fcntl.h>
#include <poll.h>
#include <unistd.h>

#include <array>
#include <cstdio>
#include <cstdlib>
#include <sstream>

#include "base/bytes.h"
#include "base/descriptor_passing.h"
#include "base/log.h"

namespace sluice::server {
namespace {

UniqueFd own(int fd) {
  ::fcntl(fd, F_SETFD, FD_CLOEXEC);
  return UniqueFd(fd);
}

}  // namespace

std::unique_ptr<DescriptorLink> DescriptorLink::from_environment() {
  const char* const text = std::getenv(kSupervisorVariable);
  int socket = -1;
  int list = -1;
  if (text == nullptr || std::sscanf(text, "%d:%d", &socket, &list) != 2) return nullptr;
  ::unsetenv(kSupervisorVariable);
  std::unique_ptr<DescriptorLink> link(new DescriptorLink);
  link->socket_ = own(socket);
  link->take_list(own(list).get());
  return link;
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
  return send("FDSTORE=1\nFDNAME=" + name, fd);
}

void DescriptorLink::drop(const std::string& name) {
  notify("FDSTOREREMOVE=1\nFDNAME=" + name);
}

void DescriptorLink::notify(const std::string& text) const {
  if (const auto sent = send(text, -1); sent.has_error()) LOG_WARN("{}", sent.error().message);
}

bool DescriptorLink::has_supervisor_died() const {
  pollfd supervisor{socket_.get(), 0, 0};
  return ::poll(&supervisor, 1, 0) > 0;
}

Result<void> DescriptorLink::send(const std::string& text, int fd) const {
  const auto sent = send_with_fd(socket_.get(), fd, as_bytes(text));
  if (!sent.has_error() || has_supervisor_died()) return {};
  return errno_error("send '" + text.substr(0, text.find('\n')) + "' to the supervisor",
                     sent.error().sys_errno);
}

}  // namespace sluice::server
