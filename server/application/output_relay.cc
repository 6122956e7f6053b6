#include "server/application/output_relay.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>

#include "base/utf8.h"

namespace sluice::server {

Result<std::unique_ptr<OutputRelay>> OutputRelay::start() {
  std::unique_ptr<OutputRelay> relay(new OutputRelay);
  for (Pipe* const pipe : {&relay->output_, &relay->errors_, &relay->own_errors_, &relay->stop_}) {
    std::array<int, 2> ends{};
    if (::pipe2(ends.data(), O_CLOEXEC) != 0) return errno_error("pipe", errno);
    *pipe = {UniqueFd(ends[0]), UniqueFd(ends[1])};
    ::fchmod(ends[1], 0622);  // an application that runs as another user can then open /dev/stdout
  }
  relay->standard_error_ = UniqueFd(::fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, STDERR_FILENO + 1));
  ::fcntl(relay->own_errors_.writer.get(), F_SETFL, O_NONBLOCK);
  ::dup2(relay->own_errors_.writer.get(), STDERR_FILENO);
  relay->thread_ = std::thread([self = relay.get()] { self->copy_until_stopped(); });
  return relay;
}

OutputRelay::~OutputRelay() {
  stop_.writer.reset();
  if (thread_.joinable()) thread_.join();
  if (standard_error_) ::dup2(standard_error_.get(), STDERR_FILENO);
}

std::map<int, int> OutputRelay::descriptors() const {
  return {{STDOUT_FILENO, output_.writer.get()}, {STDERR_FILENO, errors_.writer.get()}};
}

std::string OutputRelay::tail() const {
  MutexLock lock(mutex_);
  return clean_utf8(tail_);
}

void OutputRelay::clear() {
  MutexLock lock(mutex_);
  tail_.clear();
}

void OutputRelay::copy_until_stopped() {
  std::array<pollfd, 4> fds = {
      pollfd{output_.reader.get(), POLLIN, 0}, pollfd{errors_.reader.get(), POLLIN, 0},
      pollfd{own_errors_.reader.get(), POLLIN, 0}, pollfd{stop_.reader.get(), POLLIN, 0}};
  while (fds[3].revents == 0) {
    if (::poll(fds.data(), fds.size(), -1) < 0) continue;
    if (fds[0].revents != 0) copy(output_, STDOUT_FILENO);
    if (fds[1].revents != 0) copy(errors_, standard_error_.get());
    if (fds[2].revents != 0) copy(own_errors_, standard_error_.get());
  }
}

void OutputRelay::copy(const Pipe& from, int to) {
  constexpr std::size_t kTailBytes = 2048;
  std::array<char, 64 * 1024> buffer;  // the capacity of a pipe
  const ssize_t size = ::read(from.reader.get(), buffer.data(), buffer.size());
  std::string_view text(buffer.data(), static_cast<std::size_t>(std::max<ssize_t>(size, 0)));
  if (&from != &own_errors_) {
    MutexLock lock(mutex_);
    tail_ += text;
    if (tail_.size() > kTailBytes) tail_.erase(0, tail_.size() - kTailBytes);
  }
  while (!text.empty()) {
    pollfd destination{to, POLLOUT, 0};  // another process may have made it non-blocking
    (void)::poll(&destination, 1, -1);
    const ssize_t written = ::write(to, text.data(), text.size());
    if (written < 0 && errno != EAGAIN && errno != EINTR) return;
    text.remove_prefix(static_cast<std::size_t>(std::max<ssize_t>(written, 0)));
  }
}

}  // namespace sluice::server
