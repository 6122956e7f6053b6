#include "cluster/election/job_queue.h"

#include <algorithm>

namespace sluice::cluster {

Result<void> JobQueue::call(std::function<void()> body, MonotonicTime deadline) {
  constexpr std::size_t kMaxJobs = 64;
  auto job = std::make_shared<Job>();
  job->body = std::move(body);
  job->changed = tasks_.make_wakeup();
  {
    MutexLock lock(mutex_);
    if (stopping_) return make_error(Errc::cancelled, "the node is stopping");
    if (jobs_.size() >= kMaxJobs) return make_error(Errc::busy, "the election queue is full; retry later");
    jobs_.push_back(job);
  }
  notify();
  for (;;) {
    {
      MutexLock lock(mutex_);
      if (job->state == Job::done) return {};
      if (job->state == Job::cancelled) return make_error(Errc::cancelled, "the node is stopping");
      if (job->state == Job::waiting && tasks_.clock().now() >= deadline) {
        job->state = Job::cancelled;
        return make_error(Errc::deadline, "the election thread is busy; retry later");
      }
    }
    job->changed->wait_until(std::max(deadline, tasks_.clock().now() + std::chrono::milliseconds(10)));
  }
}

void JobQueue::run_pending() {
  for (;;) {
    std::shared_ptr<Job> job;
    {
      MutexLock lock(mutex_);
      if (jobs_.empty()) return;
      job = std::move(jobs_.front());
      jobs_.pop_front();
      if (job->state != Job::waiting) continue;
      job->state = stopping_ ? Job::cancelled : Job::running;
    }
    if (job->state == Job::running) {
      job->body();
      MutexLock lock(mutex_);
      job->state = Job::done;
    }
    job->changed->notify();
  }
}

void JobQueue::wait_until(MonotonicTime time) {
  run_pending();
  if (stopping()) return;
  wakeup_->wait_until(time);
  run_pending();
}

void JobQueue::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  notify();
}

bool JobQueue::stopping() const {
  MutexLock lock(mutex_);
  return stopping_;
}

}  // namespace sluice::cluster
