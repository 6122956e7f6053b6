#include "fuse/capture/tailer.h"

#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/inotify.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <utility>

#include "base/confined.h"
#include "base/log.h"

namespace sluice::fuse {
namespace {

constexpr std::size_t kFewBusy = 4;

}  // namespace

Tailer::Tailer(const CaptureOptions& options, Callback capture, TimerCallback due)
    : options_(options),
      capture_(std::move(capture)),
      due_(std::move(due)),
      wakeup_(::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {}

Tailer::~Tailer() {
  stop();
}

Result<void> Tailer::start() {
  if (!wakeup_) return make_error(Errc::io, "cannot create an eventfd; raise the open file limit");
  inotify_ = UniqueFd(::inotify_init1(IN_CLOEXEC | IN_NONBLOCK));
  if (!inotify_) return errno_error("inotify_init (raise fs.inotify.max_user_instances)", errno);
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "tail");
  return {};
}

void Tailer::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  ::eventfd_write(wakeup_.get(), 1);
  if (thread_.joinable()) thread_.join();
  {
    MutexLock round(round_mutex_);
    busy_.clear();
    by_watch_.clear();
    entries_.clear();
  }
  decltype(timers_) timers;
  decltype(requests_) requests;
  MutexLock lock(mutex_);  // released before the swapped-out entries are destroyed
  timers.swap(timers_);
  requests.swap(requests_);
}

// Runs several times per open and close, so it skips the system call if the thread is already polling.
void Tailer::wake(const std::shared_ptr<CapturedDatabase>& database, std::string wal_path) {
  bool was_idle = false;
  {
    MutexLock lock(mutex_);
    if (stopping_) return;
    requests_[database->name()] = {database, std::move(wal_path)};
    was_idle = std::exchange(idle_, false);
  }
  if (was_idle) ::eventfd_write(wakeup_.get(), 1);
}

void Tailer::schedule(const std::shared_ptr<CapturedDatabase>& database, Timer timer, Duration delay) {
  {
    MutexLock lock(mutex_);
    if (stopping_) return;
    if (!timers_.try_emplace({database->name(), timer}, monotonic_now() + delay, database).second) return;
  }
  ::eventfd_write(wakeup_.get(), 1);
}

void Tailer::forget(const std::string& name) {
  {
    MutexLock lock(mutex_);
    forgotten_.push_back(name);
    for (const Timer timer : {Timer::unjournaled, Timer::abandoned_journal, Timer::unpublished})
      timers_.erase({name, timer});
    requests_.erase(name);
  }
  ::eventfd_write(wakeup_.get(), 1);
}

// The kernel queues an inotify event before the write returns, and so before its commit is visible.
std::vector<std::string> Tailer::active() {
  MutexLock round(round_mutex_);
  const std::size_t busy_before = busy_.size();
  take_requests();
  if (inotify_) read_events();
  if (busy_.size() != busy_before) ::eventfd_write(wakeup_.get(), 1);
  std::vector<std::string> names;
  for (const Entry* const entry : busy_) names.push_back(entry->database->name());
  MutexLock lock(mutex_);
  for (const auto& [key, timer] : timers_) names.push_back(key.first);
  return names;
}

void Tailer::run() {
  for (;;) {
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
    }
    std::array<pollfd, 2> fds{{{wakeup_.get(), POLLIN, 0}, {inotify_.get(), POLLIN, 0}}};
    const int wait_us = timeout_us(monotonic_now());
    timespec ts{wait_us / 1'000'000, (wait_us % 1'000'000) * 1000L};
    const int n = ::ppoll(fds.data(), fds.size(), wait_us < 0 ? nullptr : &ts, nullptr);
    if (n < 0 && errno != EINTR) {
      LOG_ERROR("tail: poll failed (errno {}); captures happen at checkpoints only", errno);
      return;
    }
    if ((fds[0].revents & POLLIN) != 0) {
      eventfd_t value = 0;
      ::eventfd_read(wakeup_.get(), &value);
    }
    MutexLock round(round_mutex_);
    take_requests();
    if ((fds[1].revents & POLLIN) != 0) read_events();
    const MonotonicTime now = monotonic_now();
    fire_timers(now);
    poll_busy(now);
  }
}

int Tailer::timeout_us(MonotonicTime now) {
  MutexLock round(round_mutex_);
  MutexLock lock(mutex_);
  idle_ = busy_.empty() && requests_.empty();
  // Frequent commits are captured in groups. A rare commit waits for the next poll, so that comes sooner.
  const bool rare = !found_ && busy_.size() <= kFewBusy;
  int wait = idle_ ? -1 : busy_.empty() ? 0 : rare ? options_.poll_us / 4 : options_.poll_us;
  for (const auto& [key, timer] : timers_) {
    const auto left = std::chrono::duration_cast<std::chrono::microseconds>(timer.first - now).count();
    const int us = static_cast<int>(std::clamp<long>(left, 0, 1'000'000));
    wait = wait < 0 ? us : std::min(wait, us);
  }
  return wait;
}

void Tailer::take_requests() {
  decltype(requests_) requests;
  std::vector<std::string> forgotten;
  {
    MutexLock lock(mutex_);
    requests.swap(requests_);
    forgotten.swap(forgotten_);
  }
  for (const std::string& name : forgotten) {
    const auto it = entries_.find(name);
    if (it == entries_.end()) continue;
    if (it->second.watch >= 0) {
      ::inotify_rm_watch(inotify_.get(), it->second.watch);
      by_watch_.erase(it->second.watch);
    }
    std::erase(busy_, &it->second);
    entries_.erase(it);
  }
  const MonotonicTime now = monotonic_now();
  for (auto& [name, request] : requests) {
    Entry& entry = entries_[name];
    entry.database = std::move(request.first);
    entry.wal_path = std::move(request.second);
    make_busy(entry, now);
  }
}

void Tailer::make_busy(Entry& entry, MonotonicTime now) {
  entry.last_change = now;
  if (!std::exchange(entry.busy, true)) busy_.push_back(&entry);
}

void Tailer::read_events() {
  alignas(inotify_event) std::array<char, 4096> buffer{};
  for (;;) {
    const ssize_t n = ::read(inotify_.get(), buffer.data(), buffer.size());
    if (n <= 0) return;
    for (const char* p = buffer.data(); p < buffer.data() + n;) {
      inotify_event event{};
      std::copy_n(p, sizeof event, reinterpret_cast<char*>(&event));
      p += sizeof event + event.len;
      const auto watch = by_watch_.find(event.wd);
      if (watch == by_watch_.end()) continue;
      const auto it = entries_.find(watch->second);
      by_watch_.erase(watch);
      if (it == entries_.end()) continue;
      it->second.watch = -1;
      make_busy(it->second, monotonic_now());
    }
  }
}

void Tailer::poll_busy(MonotonicTime now) {
  found_ = false;
  std::erase_if(busy_, [&](Entry* const busy) {
    Entry& entry = *busy;
    const bool is_committing = entry.database->is_committing();  // a capture would only sync the WAL again
    if (is_committing || entry.database->pipeline().may_have_work()) {
      entry.last_change = now;
      found_ = true;
      if (!is_committing) capture_(entry.database);
      return false;
    }
    if (now - entry.last_change <= idle_after()) return false;
    // There is no WAL to watch. Capture calls wake() when a client opens one.
    if (!go_idle(entry))
      entries_.erase(std::string(entry.database->name()));
    else if (entry.busy)
      return false;
    return true;
  });
}

// The watch is added before the last poll, so that no write is missed.
bool Tailer::go_idle(Entry& entry) {
  UniqueFd wal;
  const int err = confined::open_regular(confined::absolute(entry.wal_path), O_PATH, 0, wal);
  // I23: clients go on committing to a WAL that another program has removed.
  const std::shared_ptr<File> unlinked =
      err == ENOENT ? entry.database->pipeline().files().share_wal() : nullptr;
  if (err != 0 && unlinked == nullptr) return err != ENOENT;
  const int fd = err == 0 ? wal.get() : unlinked->fd();
  const int watch =
      ::inotify_add_watch(inotify_.get(), confined::descriptor_path(fd).c_str(), IN_MODIFY | IN_ONESHOT);
  if (watch < 0) {
    LOG_WARN("{}: cannot watch its WAL (errno {}), so it is polled; check fs.inotify.max_user_watches",
             entry.database->name(), errno);
    return true;
  }
  entry.watch = watch;
  by_watch_[watch] = entry.database->name();
  if (entry.database->pipeline().may_have_work()) {
    capture_(entry.database);
    entry.last_change = monotonic_now();
    return true;
  }
  entry.busy = false;
  // The writer may be waiting for its sync. It will publish through a mapping, which inotify does not report.
  if (entry.database->pipeline().may_have_uncommitted_frames())
    schedule(entry.database, Timer::unpublished, idle_after());
  return true;
}

void Tailer::fire_timers(MonotonicTime now) {
  std::vector<std::pair<std::shared_ptr<CapturedDatabase>, Timer>> due;
  {
    MutexLock lock(mutex_);
    for (auto it = timers_.begin(); it != timers_.end();) {
      if (it->second.first > now) {
        ++it;
        continue;
      }
      due.emplace_back(it->second.second, it->first.second);
      it = timers_.erase(it);
    }
  }
  for (const auto& [database, timer] : due) due_(database, timer);
}

}  // namespace sluice::fuse
