#include "base/scheduler.h"

#include <utility>

namespace sluice {

void Scheduler::schedule(const std::string& key, MonotonicTime when) {
  MutexLock lock(mutex_);
  const auto entry = due_.find(key);
  if (entry == due_.end() || when < entry->second) set_time(key, when);
}

void Scheduler::reschedule(const std::string& key, MonotonicTime when) {
  MutexLock lock(mutex_);
  set_time(key, when);
}

void Scheduler::set_time(const std::string& key, MonotonicTime when) {
  MonotonicTime& due = due_[key];
  queue_.erase({due, key});
  due = when;
  if (!running_.contains(key)) queue_.emplace(when, key);
  watch_queue();
}

// Makes sure that a worker wakes for the first key. If all workers have a job, the next to finish does.
void Scheduler::watch_queue() {
  if (stopped_ || queue_.empty()) return;
  if (watched_) {
    if (queue_.begin()->first < wakeup_) changed_.notify_all();
  } else if (running_.size() < max_workers_) {
    watched_ = pool_.post([this] { work(); });
  }
}

void Scheduler::work() {
  MutexLock lock(mutex_);
  do {
    while (!stopped_ && !queue_.empty() && queue_.begin()->first > monotonic_now()) {
      wakeup_ = queue_.begin()->first;
      changed_.wait_until(mutex_, wakeup_);
    }
    watched_ = false;
    if (stopped_ || queue_.empty()) return;
    const std::string key = std::move(queue_.extract(queue_.begin()).value().second);
    due_.erase(key);
    running_.insert(key);
    watch_queue();
    mutex_.unlock();
    delay_.maybe_sleep();
    job_(key);
    mutex_.lock();
    running_.erase(key);
    if (const auto again = due_.find(key); again != due_.end()) queue_.emplace(again->second, key);
  } while (!std::exchange(watched_, true));
  watch_queue();  // another worker is watching, and may have to wake earlier for this key
}

bool Scheduler::sleep_until(MonotonicTime when) {
  MutexLock lock(mutex_);
  while (!stopped_ && monotonic_now() < when) changed_.wait_until(mutex_, when);
  return !stopped_;
}

void Scheduler::stop() {
  MutexLock lock(mutex_);
  stopped_ = true;
  changed_.notify_all();
}

void Scheduler::join() {
  stop();
  pool_.stop();
}

}  // namespace sluice
