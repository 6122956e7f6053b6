#include "server/backup/owner_guard.h"

#include "base/log.h"

namespace sluice::server {

OwnerGuard::OwnerGuard(FileSystem& fs, std::string record, std::string url, std::function<void()> step_down)
    : fs_(fs), record_(std::move(record)), url_(std::move(url)), step_down_(std::move(step_down)) {
  constexpr std::size_t kMostBytes = 65536;
  if (record_.empty()) return;
  const Bytes recorded = value_or(read_file(fs_, record_, kMostBytes), {}, "there is usually none");
  if (as_text(recorded).starts_with(url_ + "\n")) cause_ = as_text(recorded).substr(url_.size() + 1);
}

std::string OwnerGuard::reason() const {
  const MutexLock lock(mutex_);
  if (cause_.empty()) return "";
  return fmt::format(
      "this node accepts no writes, because {}. If another server has replaced this one, stop this one for "
      "good. Otherwise start it with an empty data directory, which drops what only this node has, or with a "
      "new --backup URL, which drops nothing{}",
      cause_,
      record_.empty() ? ""
                      : "; or run `sluice repair backup`, which continues the backup with this node's data. "
                        "Servers that overlap in a deploy need --ephemeral");
}

void OwnerGuard::note(const std::string& cause) {
  const MutexLock lock(mutex_);
  if (suspensions_ != 0 || !cause_.empty() || !noted_.empty()) return;
  noted_ = cause;
  thread_.schedule("", monotonic_now());
}

Result<void> OwnerGuard::set_cause(const std::string& cause) {
  {
    const MutexLock lock(mutex_);
    cause_ = cause;
  }
  if (!cause.empty()) LOG_ERROR("{}", reason());
  if (record_.empty()) return {};
  return cause.empty() ? unlink_if_exists(fs_, record_)
                       : write_file_atomically(fs_, record_, as_bytes(url_ + "\n" + cause));
}

std::shared_ptr<void> OwnerGuard::suspend() {
  const MutexLock stepping(step_mutex_);
  const MutexLock lock(mutex_);
  ++suspensions_;
  noted_.clear();
  return {this, [](OwnerGuard* self) {
            const MutexLock ending(self->mutex_);
            --self->suspensions_;
          }};
}

// The cause comes second, so that whoever sees it can no longer commit.
void OwnerGuard::end_writes() {
  const MutexLock stepping(step_mutex_);
  std::string cause;
  {
    const MutexLock lock(mutex_);
    cause = noted_;
  }
  if (cause.empty()) return;
  step_down_();
  ignore_error(set_cause(cause), "the next start asks the store");
  const MutexLock lock(mutex_);
  noted_.clear();
}

}  // namespace sluice::server
