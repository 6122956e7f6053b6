#include "server/forwarding/name_forwarder.h"

#include <linux/fs.h>

#include <algorithm>

#include "base/log.h"
#include "fuse/files/kind.h"
#include "storage/manifest/manifest.h"

namespace sluice::server {
namespace {

using ChangeKind = fuse::NameChange::Kind;

constexpr auto kReplyWait = std::chrono::seconds(30);
constexpr auto kArrivalWait = std::chrono::seconds(10);
constexpr auto kDeletionWait = std::chrono::seconds(1);

bool frees_name(const fuse::NameChange& change) {
  return change.kind == ChangeKind::rmdir || change.kind == ChangeKind::unlink ||
         change.kind == ChangeKind::rename;
}

replication::NameRequest request_for(const fuse::NameChange& change, std::uint64_t serial) {
  using Operation = replication::NameRequest::Operation;
  static_assert(static_cast<int>(ChangeKind::chown) == static_cast<int>(Operation::chown));  // the same list
  const bool no_replace = (change.rename_flags & RENAME_NOREPLACE) != 0;
  return {serial,       static_cast<Operation>(change.kind),
          change.path,  change.new_path,
          no_replace,   change.uid,
          change.gid,   change.mode,
          change.owner, change.group};
}

}  // namespace

bool NameForwarder::is_database(const std::string& path) const {
  const auto database = store_.find(path);
  return database != nullptr && !database->deleted();
}

bool NameForwarder::is_side_file(const std::string& path) const {
  const auto side = fuse::side_file(path);
  return side && side->kind != fuse::FileKind::super_journal && is_database(std::string(side->base));
}

bool NameForwarder::exists(const std::string& path) const {
  const auto found = store_.fs().exists(store_.backing_path(path));
  return found.has_value() && *found;
}

bool NameForwarder::is_listed(const std::string& path) const {
  return store_.manifest().find(path).type != storage::EntryType::absent;
}

bool NameForwarder::forwards(const fuse::NameChange& change) const {
  if (change.path.empty()) return false;  // each node has its own `--owner`
  if (change.kind == ChangeKind::mkdir || change.kind == ChangeKind::symlink || is_database(change.path))
    return true;
  // The removal of a journal is a commit.
  if (change.kind == ChangeKind::unlink && is_side_file(change.path))
    return !change.path.ends_with("-journal");
  const storage::EntryType type = store_.manifest().find(change.path).type;
  return type == storage::EntryType::directory || type == storage::EntryType::symlink;
}

// Replication would leave such files behind under the directory's old name.
bool NameForwarder::has_local_files(const std::string& directory) const {
  const auto entries = store_.fs().list(store_.backing_path(directory));
  return entries.has_value() && std::ranges::any_of(*entries, [&](const DirEntry& entry) {
           const std::string path = directory + "/" + entry.name;
           if (entry.is_directory) return has_local_files(path);
           return !is_listed(path) && !is_side_file(path);
         });
}

int NameForwarder::forward(const fuse::NameChange& change) {
  // The node needs these files and removes them with their database. `rm -r` may reach them first.
  if (change.kind == ChangeKind::unlink && is_side_file(change.path)) return 0;
  if (change.kind == ChangeKind::symlink && is_side_file(change.path)) return EROFS;
  if ((change.rename_flags & ~static_cast<unsigned>(RENAME_NOREPLACE)) != 0) return EINVAL;
  if (change.kind == ChangeKind::rmdir && has_local_files(change.path)) return ENOTEMPTY;
  if (change.kind == ChangeKind::rename && has_local_files(change.path)) {
    LOG_WARN("{} has files that exist only on this node; move them out before renaming it", change.path);
    return EROFS;
  }
  std::uint64_t generation = 0;
  {
    MutexLock lock(mutex_);
    generation = generation_;
  }
  const replication::NameReply reply = ask(change);
  // Polls, because the change arrives in several steps and is rare.
  const MonotonicTime deadline = deadline_in(kArrivalWait);
  while (!has_arrived(change, reply)) {
    if (monotonic_now() < deadline && pause(generation)) continue;
    if (reply.error == 0)
      LOG_WARN("{}: the primary has made the change, but this node does not show it yet", change.path);
    return reply.error != 0 ? reply.error : EIO;
  }
  // The old name is free once replication has also logged the deletion. That waits for a running checkpoint,
  // which may need the inode lock that this request holds, so this wait must not fail the change.
  const MonotonicTime logged_by = deadline_in(kDeletionWait);
  while (frees_name(change) && !is_listed(change.path) && position_(change.path) != Pos{} &&
         monotonic_now() < logged_by)
    if (!pause(generation)) break;
  return reply.error;
}

replication::NameReply NameForwarder::ask(const fuse::NameChange& change) {
  MutexLock lock(mutex_);
  const std::uint64_t generation = generation_;
  const replication::PeerPtr primary = primary_;
  if (primary == nullptr || is_primary_leaving_) return {0, ENOTCONN};
  const std::uint64_t serial = ++last_serial_;
  const std::optional<replication::NameReply>& reply = replies_[serial];
  primary->send(request_for(change, serial));
  const MonotonicTime deadline = deadline_in(kReplyWait);
  while (!reply && primary_ == primary && generation_ == generation &&
         changed_.wait_until(mutex_, deadline)) {
  }
  return replies_.extract(serial).mapped().value_or(replication::NameReply{serial, EIO});
}

// Also after an error: a client that gets EEXIST expects to find the directory.
bool NameForwarder::has_arrived(const fuse::NameChange& change, const replication::NameReply& reply) const {
  if (store_.manifest().version().sequence < reply.manifest) return false;
  if (reply.error != 0 || !frees_name(change)) return true;
  // Another node may have reused the old name, or removed the new one, since the change.
  if (!is_listed(change.path) && exists(change.path)) return false;
  if (!is_listed(change.new_path)) return true;
  if (store_.manifest().find(change.new_path).type == storage::EntryType::symlink) {
    struct stat st {};  // a database of that name has to go first
    return confined::stat(store_.fs().locate(store_.backing_path(change.new_path)), st) == 0 &&
           S_ISLNK(st.st_mode);
  }
  if (reply.txid == Txid(0)) return true;
  // Not position_(): replication opens the new file through the mount, which has to wait for this request.
  const auto target = store_.find(change.new_path);
  return target != nullptr && target->pos().txid >= reply.txid && exists(change.new_path);
}

bool NameForwarder::pause(std::uint64_t generation) {
  MutexLock lock(mutex_);
  changed_.wait_until(mutex_, deadline_in(std::chrono::milliseconds(1)));
  return generation_ == generation;
}

void NameForwarder::cancel_all() {
  MutexLock lock(mutex_);
  ++generation_;
  changed_.notify_all();
}

void NameForwarder::connected(const replication::PeerPtr& peer) {
  MutexLock lock(mutex_);
  primary_ = peer;
  is_primary_leaving_ = false;
  changed_.notify_all();
}

void NameForwarder::disconnected(const replication::PeerPtr& /*peer*/) {
  connected(nullptr);
}

void NameForwarder::received(const replication::PeerPtr& /*peer*/, const replication::Message& message,
                             ByteView /*payload*/) {
  const auto* reply = std::get_if<replication::NameReply>(&message);
  if (reply == nullptr) return;
  MutexLock lock(mutex_);
  if (reply->error == ENOTCONN && !std::exchange(is_primary_leaving_, true))
    LOG_INFO("changes of names have to wait: the primary is stepping down or restarting");
  if (const auto it = replies_.find(reply->serial); it != replies_.end()) it->second = *reply;
  changed_.notify_all();
}

}  // namespace sluice::server
