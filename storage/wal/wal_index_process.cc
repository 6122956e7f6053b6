#include "storage/wal/wal_index_process.h"

#include <poll.h>
#include <signal.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/descriptor_passing.h"
#include "base/log.h"
#include "base/subprocess.h"

namespace sluice::storage {
namespace {

// A page fault in the child waits for one of this node's FUSE workers.
constexpr int kReplyDeadline_ms = 30'000;
constexpr int kAttempts = 3;

void add_stores(IndexRequest& request, std::span<const IndexStore> stores) {
  for (const IndexStore& store : stores) {
    request.words.at(2 * request.stores) = static_cast<std::uint32_t>(store.word);
    request.words.at(2 * request.stores + 1) = store.value;
    ++request.stores;
  }
}

}  // namespace

WalIndexProcess::~WalIndexProcess() {
  MutexLock lock(mutex_);
  stop(false);
}

std::uint32_t WalIndexProcess::add(int fd) {
  MutexLock lock(mutex_);
  files_[next_] = Registered{fd, 0, false};
  return next_++;
}

void WalIndexProcess::remove(std::uint32_t file) {
  MutexLock lock(mutex_);
  const auto it = files_.find(file);
  if (it == files_.end()) return;
  const bool known = it->second.known;
  files_.erase(it);
  if (!known || !process_.socket) return;
  // On failure there is no need to retry: killing the child also removes its mappings.
  const Result<void> forgotten =
      call_once({.op = IndexOp::forget, .file = file, .words = {}, .header = {}}, {}, -1);
  if (forgotten.has_error()) stop(true);
}

Result<void> WalIndexProcess::map(std::uint32_t file, std::uint32_t blocks) {
  MutexLock lock(mutex_);
  Registered& registered = files_.at(file);
  registered.blocks = std::max(registered.blocks, blocks);
  return call({.op = IndexOp::map, .file = file, .count = registered.blocks, .words = {}, .header = {}}, {});
}

Result<void> WalIndexProcess::publish(std::uint32_t file, std::uint32_t first,
                                      std::span<const std::uint32_t> pages,
                                      const sqlite::WalIndexHeader& header,
                                      std::span<const IndexStore> stores) {
  MutexLock lock(mutex_);
  while (pages.size() > kIndexPagesAtOnce) {
    const auto part = pages.first(kIndexPagesAtOnce);
    TRY(call({.op = IndexOp::append,
              .file = file,
              .first = first,
              .count = kIndexPagesAtOnce,
              .words = {},
              .header = {}},
             part));
    pages = pages.subspan(part.size());
    first += kIndexPagesAtOnce;
  }
  IndexRequest request{.op = IndexOp::publish, .file = file, .first = first, .words = {}, .header = header};
  request.count = static_cast<std::uint32_t>(pages.size());
  add_stores(request, stores);
  return call(request, pages);
}

Result<void> WalIndexProcess::store(std::uint32_t file, std::span<const IndexStore> stores) {
  MutexLock lock(mutex_);
  IndexRequest request{.op = IndexOp::store, .file = file, .words = {}, .header = {}};
  add_stores(request, stores);
  return call(request, {});
}

Result<void> WalIndexProcess::erase_header(std::uint32_t file) {
  MutexLock lock(mutex_);
  return call({.op = IndexOp::erase, .file = file, .words = {}, .header = {}}, {});
}

int WalIndexProcess::pid() const {
  MutexLock lock(mutex_);
  return process_.pid;
}

Result<void> WalIndexProcess::call(const IndexRequest& request, std::span<const std::uint32_t> pages) {
  Result<void> done;
  for (int attempt = 0; attempt < kAttempts; ++attempt) {
    lost_ = false;
    done = process_.socket ? Result<void>() : start();
    if (done.has_error()) return done;
    Registered& file = files_.at(request.file);
    const bool maps = request.op == IndexOp::map;
    if (maps || !file.known) done = map_now(request.file, file);
    if (!done.has_error() && !maps) done = call_once(request, pages, -1);
    if (!done.has_error() || !lost_) return done;
    LOG_WARN("{}; starting another wal-index process", done.error().message);
    stop(true);
  }
  return done;
}

/// Sends the descriptor only once per child, which maps later blocks from the same descriptor.
Result<void> WalIndexProcess::map_now(std::uint32_t file, Registered& registered) {
  IndexRequest request{.op = IndexOp::map, .file = file, .words = {}, .header = {}};
  request.count = registered.blocks;
  TRY(call_once(request, {}, registered.known ? -1 : registered.fd));
  registered.known = true;
  return {};
}

Result<void> WalIndexProcess::call_once(const IndexRequest& request, std::span<const std::uint32_t> pages,
                                        int fd) {
  const auto sent =
      send_with_fd(process_.socket.get(), fd, std::as_bytes(std::span(&request, 1)), std::as_bytes(pages));
  if (sent.has_error()) {
    lost_ = true;
    return with_context("wal-index process", sent.error());
  }
  const bool ready = wait_readable(process_.socket.get(), kReplyDeadline_ms);
  IndexReply reply;
  const ssize_t n = ready ? ::recv(process_.socket.get(), &reply, sizeof reply, MSG_DONTWAIT) : 0;
  if (n != static_cast<ssize_t>(sizeof reply)) {
    lost_ = true;
    return make_error(Errc::unavailable,
                      ready ? "the wal-index process exited" : "the wal-index process timed out");
  }
  if (reply.code == kIndexDone) return {};
  reply.message.back() = '\0';
  return make_error(static_cast<Errc>(reply.code), reply.message.data());
}

Result<void> WalIndexProcess::start() {
  TRY_ASSIGN(process_, start_());
  for (auto& [file, registered] : files_) registered.known = false;
  return {};
}

void WalIndexProcess::stop(bool kill) {
  process_.socket.reset();  // the child exits at end of file
  const int pid = std::exchange(process_.pid, -1);
  if (pid <= 0) return;
  if (kill) ::kill(pid, SIGKILL);
  // Unmapping sends requests that the FUSE workers must still serve. Abandon a child that does not exit in
  // time.
  constexpr int kPatience_ms = 5'000;
  for (int waited = 0; waited < kPatience_ms; ++waited) {
    int status = 0;
    const pid_t ended = ::waitpid(pid, &status, WNOHANG);
    if (ended == pid || (ended < 0 && errno != EINTR)) return;
    ::poll(nullptr, 0, 1);  // waitpid has no timeout
  }
  LOG_WARN("the wal-index process ({}) did not exit; abandoning it", pid);
}

}  // namespace sluice::storage
