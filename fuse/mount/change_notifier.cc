#include "fuse/mount/change_notifier.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <array>
#include <cerrno>
#include <chrono>
#include <utility>

#include "base/clock.h"
#include "base/log.h"
#include "fuse/files/shown_inode.h"
#include "fuse/files/virtual_file.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::fuse {
namespace {

constexpr auto kPauseBetweenRounds = std::chrono::milliseconds(100);
constexpr std::size_t kEventsPerRound = 100;

Result<void> touch_position_file(storage::MountAccess& mount, const std::string& path) {
  TRY_ASSIGN(const UniqueFd file, mount.open(path, O_RDONLY | O_NONBLOCK | O_NOFOLLOW));
  struct stat st{};
  if (::fstat(file.get(), &st) != 0) return errno_error("stat " + path, errno);
  if (!shows_inode(st.st_ino, virtual_inode(path)))
    return make_error(Errc::unavailable, "an application's file has the name " + path);
  // Setting both times would raise IN_ATTRIB instead of IN_MODIFY.
  const std::array<timespec, 2> times{{{0, UTIME_OMIT}, {0, UTIME_NOW}}};
  if (::futimens(file.get(), times.data()) != 0) return errno_error("touch " + path, errno);
  return boost::system::in_place_value;
}

Result<void> touch_file(storage::MountAccess& mount, std::string path) {
  for (;; path = storage::manifest_parent(path)) {
    Result<void> touched = mount.touch(path);
    if (touched.has_value() || touched.error().code != Errc::not_found || path.empty()) return touched;
  }
}

}  // namespace

void ChangeNotifier::start(storage::MountAccess& mount) {
  MutexLock lock(mutex_);
  mount_ = &mount;
  if (!queue_.empty()) scheduler_.schedule("", next_round_);
}

void ChangeNotifier::enqueue(const std::string& key) {
  MutexLock lock(mutex_);
  if (!queued_.insert(key).second) return;
  queue_.push_back(key);
  if (mount_ != nullptr && queue_.size() == 1) scheduler_.schedule("", next_round_);
}

void ChangeNotifier::run_round() {
  std::vector<std::string> keys;
  storage::MountAccess* mount = nullptr;
  {
    MutexLock lock(mutex_);
    mount = mount_;
    // A name leaves the queue before its event is raised, so a later change always gets another event.
    while (!queue_.empty() && keys.size() < kEventsPerRound) {
      queued_.erase(queue_.front());
      keys.push_back(std::move(queue_.front()));
      queue_.pop_front();
    }
    next_round_ = deadline_in(kPauseBetweenRounds);
    if (!queue_.empty()) scheduler_.reschedule("", next_round_);
  }
  for (const std::string& key : keys) {
    // A deleted database has no position file.
    const auto touched =
        key.starts_with('/') ? touch_file(*mount, key.substr(1)) : touch_position_file(*mount, key);
    if (touched.has_error()) LOG_DEBUG("no inotify event: {}", touched.error().to_string());
  }
}

}  // namespace sluice::fuse
