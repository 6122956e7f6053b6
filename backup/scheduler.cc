#include "backup/scheduler.h"

namespace sluice::backup {

Scheduler::Scheduler(std::string thread_name, std::size_t threads,
                     std::function<void(const std::string& key)> job)
    : job_(std::move(job)), pool_(std::move(thread_name), threads) {
  for (std::size_t i = 0; i < threads; ++i) pool_.post([this] { work(); });
}

void Scheduler::schedule(const std::string& key, MonotonicTime when) {
  MutexLock lock(mutex_);
  const auto [entry, is_new] = due_.try_emplace(key, when);
  if (!is_new && entry->second <= when) return;
  queue_.erase({entry->second, key});
  entry->second = when;
  if (running_.contains(key)) return;
  queue_.emplace(when, key);
  changed_.notify_one();
}

void Scheduler::stop() {
  MutexLock lock(mutex_);
  stopped_ = true;
  changed_.notify_all();
}

bool Scheduler::take(std::string& key) {
  MutexLock lock(mutex_);
  while (!stopped_ && (queue_.empty() || queue_.begin()->first > monotonic_now())) {
    if (queue_.empty())
      changed_.wait(mutex_);
    else
      changed_.wait_until(mutex_, queue_.begin()->first);
  }
  if (stopped_) return false;
  key = queue_.begin()->second;
  queue_.erase(queue_.begin());
  due_.erase(key);
  running_.insert(key);
  if (!queue_.empty()) changed_.notify_one();  // this thread may have been the only one with a timeout
  return true;
}

void Scheduler::work() {
  for (std::string key; take(key);) {
    job_(key);
    MutexLock lock(mutex_);
    running_.erase(key);
    if (const auto again = due_.find(key); again != due_.end()) queue_.emplace(again->second, key);
  }
}

}  // namespace sluice::backup
