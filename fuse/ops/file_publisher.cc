#include "fuse/ops/file_publisher.h"

#include "base/check.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse {
namespace {

/// Without a commit or an fsync, a program that rewrites a small file faster than this has no unfinished
/// state published.
constexpr auto kPublicationAge = std::chrono::seconds(2);
constexpr auto kPublicationInterval = std::chrono::milliseconds(500);
constexpr auto kWritePause = std::chrono::milliseconds(20);
constexpr const char* kReleased = "released";  ///< a key of the timer

}  // namespace

void FilePublisher::resume() {
  using FileState = storage::TrackedFile::State;
  for (const OpenFile& handle : p_.handles.list()) {
    const restart::NodeRecord stored = p_.nodes.stored_record(handle.node);
    if (!handle.write_access || stored.file_id == 0) continue;
    const auto node = open_nodes_.find_node(handle.node);
    const storage::FilePtr file = node && node->file ? node->file->tracked : nullptr;
    if (file == nullptr) continue;
    storage::FileTable& table = p_.store->files();
    if (stored.write_state == restart::WriteState::discarded) table.set_state(file, FileState::discarded);
    if (stored.write_state != restart::WriteState::unpublished) continue;
    const FileState state = table.view(file).state;
    if (state == FileState::found) table.set_state(file, FileState::changed);
    // The manifest lists this content, or another node's version has replaced the inode. The close still has
    // to publish it and wait for the quorum, but a periodic publication must not overwrite that version.
    if (state == FileState::unchanged) table.set_state(file, FileState::publishing);
  }
}

void FilePublisher::start() {
  if (p_.store != nullptr)
    p_.store->files().set_listener([this] { timer_.schedule("", deadline_in(kPublicationInterval)); });
}

void FilePublisher::stop() {
  if (p_.store != nullptr) p_.store->files().set_listener({});
  timer_.join();
}

// A file without a version exists only on this replica, so the primary could not take its content.
bool FilePublisher::may_write(const storage::FilePtr& file) const {
  return file == nullptr ||
         ObserverSwitch::Use(p_.observers)->tree_access() != Observer::TreeAccess::read_only ||
         (p_.serves_locks && p_.store->files().view(file).has_version());
}

bool FilePublisher::is_published(const storage::FilePtr& file) const {
  if (!file->publication_mutex().try_lock()) return false;  // the running publication may fail
  const storage::FileTable::View view = p_.store->files().view(file);
  file->publication_mutex().unlock();
  return !view.needs_publication(false) && view.state != storage::TrackedFile::State::discarded;
}

// A publication by path borrows a writer's descriptor, if there is one. Another node's version may have
// replaced the file, and then only that descriptor reaches the writer's bytes. Without it they would be
// dropped, and the writer's close would still succeed (I18).
int FilePublisher::publish_now(const storage::FilePtr& file, int fd, Publication occasion) {
  CHECK(file != nullptr);
  const auto writers = fd < 0 ? files_with_writers() : std::map<storage::FilePtr, NodeView>();
  if (const auto writer = writers.find(file); writer != writers.end()) fd = writer->second.file->fd.get();
  const int err = ObserverSwitch::Use(p_.observers)->publish(file, fd, occasion);
  if (err != 0) finish_if_no_writer(file);
  return err;
}

// If a close misses the quorum, each later close publishes the file again. That must end with the last
// writer, or a later close on this node could overwrite another node's newer version.
void FilePublisher::finish_if_no_writer(const storage::FilePtr& file) {
  if (!file->publication_mutex().try_lock()) return;  // the running publication may be a periodic one
  const storage::FileTable::View view = p_.store->files().view(file);
  file->publication_mutex().unlock();
  if (view.state == storage::TrackedFile::State::publishing && !view.version.is_open &&
      !files_with_writers().contains(file))
    p_.store->files().finish_publication(view);
}

std::map<storage::FilePtr, NodeView> FilePublisher::files_with_writers() const {
  std::map<storage::FilePtr, NodeView> writers;
  for (const OpenFile& handle : p_.handles.list()) {
    const auto node = handle.write_access ? p_.nodes.find(handle.node) : std::nullopt;
    if (node && node->file && node->file->tracked) writers.emplace(node->file->tracked, *node);
  }
  return writers;
}

void FilePublisher::publish(Request request, InodeId id, const std::shared_ptr<const BackingFile>& file,
                            Publication occasion, const Then& then) {
  if (file == nullptr && p_.nodes.stored_record(id).write_state != restart::WriteState::published)
    return request.error(EIO);  // the worker could not reopen the file after a hot restart
  if (file == nullptr || file->tracked == nullptr) return then(std::move(request));
  const auto finish = [this, id, tracked = file->tracked, then](Request published) {
    open_nodes_.note_publication(id, [&] { return is_published(tracked); });
    then(std::move(published));
  };
  attempt(std::move(request), file, occasion, finish, MonotonicTime::max());
}

// An attempt can take so long that WaitingWrites sees a new outage each time, so the request has a deadline
// of its own, from its first wait on.
void FilePublisher::attempt(Request request, const std::shared_ptr<const BackingFile>& file,
                            Publication occasion, const Then& then, MonotonicTime deadline) {
  CHECK(file->tracked != nullptr && occasion != Publication::periodic);
  if (occasion == Publication::closed && is_published(file->tracked)) return then(std::move(request));
  const auto wait = [this, file, occasion, then, deadline](Request waiting) {
    if (monotonic_now() >= deadline) return waiting.error(EIO);
    const MonotonicTime until = std::min(deadline, deadline_in(waiting_.limit()));
    waiting_.wait(WaitingWrites::kTree, std::move(waiting), EIO,
                  [=, this](Request again) { attempt(std::move(again), file, occasion, then, until); });
  };
  const WaitingWrites::Ticket ticket = waiting_.enter(WaitingWrites::tree_change);
  if (waiting_.is_paused(WaitingWrites::tree_change)) return wait(std::move(request));
  dispatcher_.post(
      [=, this, parked = std::make_shared<Request>(std::move(request))] {
        int err = 0;
        {
          // A rename has locked its directories, and may wait for an inode that an FSYNC has locked.
          const EntryInvalidator::Deferral deferral(p_.entries);
          err = publish_now(file->tracked, file->fd.get(), occasion);
        }
        if (err == ENOTCONN) return wait(std::move(*parked));
        if (err != 0 && occasion == Publication::paced) window_.failed();
        if (ticket != nullptr) waiting_.end_outage(WaitingWrites::kTree);
        err != 0 ? parked->error(err) : then(std::move(*parked));
      },
      &pool_);
}

void FilePublisher::publish(Request request, const std::string& path, const Then& then) {
  const storage::FilePtr file = p_.store != nullptr ? p_.store->files().find(path).file : nullptr;
  const auto id = file != nullptr ? p_.nodes.find_path(path) : std::nullopt;
  const auto node = id ? p_.nodes.find(*id) : std::nullopt;
  if (!node || node->kind != FileKind::plain) return then(std::move(request));
  publish(std::move(request), *id, std::make_shared<const BackingFile>(BackingFile{{}, false, file}),
          Publication::closed, then);
}

bool FilePublisher::pace(Request& request, const std::shared_ptr<const BackingFile>& file, std::size_t bytes,
                         FunctionRef<Then()> make_then) {
  // A write that the kernel resends after a hot restart may have been made already.
  if (file->tracked == nullptr || request.flight().begun_before()) return false;
  const std::uint64_t due = window_.add(bytes, ObserverSwitch::Use(p_.observers)->file_commits());
  last_write_ = monotonic_now();
  if (due == 0) return false;
  const auto go_on = [this, due, began = monotonic_now(), then = make_then()](Request confirmed) {
    window_.confirmed(due, monotonic_now() - began);
    then(std::move(confirmed));
  };
  attempt(std::move(request), file, Publication::paced, go_on, MonotonicTime::max());
  return true;
}

void FilePublisher::sync_tree(Request request, const std::string& path) {
  ObserverSwitch::Use observer(p_.observers);
  if (!observer->has_unsynced_tree()) return request.error(0);
  const auto parked =
      std::make_shared<std::pair<ObserverSwitch::Use, Request>>(std::move(observer), std::move(request));
  dispatcher_.post([parked, path] { parked->second.error(parked->first->sync_tree(path)); }, &pool_);
}

void FilePublisher::publish_later(const std::shared_ptr<const BackingFile>& file) {
  if (file == nullptr || file->tracked == nullptr) return;
  finish_if_no_writer(file->tracked);
  if (is_published(file->tracked)) return;
  if (!ObserverSwitch::Use(p_.observers)->publishes_at_close() &&
      !p_.store->files().view(file->tracked).names.empty()) {
    MutexLock lock(mutex_);
    if (released_.empty()) first_release_ = monotonic_now();
    released_.push_back(file->tracked);
    timer_.schedule(kReleased, deadline_in(kWritePause));
    return;
  }
  dispatcher_.post([this, file] { publish_now(file->tracked, file->fd.get(), Publication::closed); }, &pool_);
}

// Many files then share one update, and the files of an index are not caught in the middle of their changes.
void FilePublisher::publish_released_files() {
  std::vector<storage::FilePtr> files;
  {
    MutexLock lock(mutex_);
    const MonotonicTime due = std::min(last_write_.load() + kWritePause, first_release_ + kPublicationAge);
    if (due > monotonic_now()) return timer_.schedule(kReleased, due);
    files.swap(released_);
  }
  const auto writers = files_with_writers();
  for (const storage::FilePtr& file : files)
    if (!writers.contains(file) && !is_published(file) && !waiting_.is_paused(WaitingWrites::tree_change))
      ObserverSwitch::Use(p_.observers)->publish(file, -1, Publication::closed);
}

bool FilePublisher::is_conflict(const storage::FilePtr& file) const {
  storage::FileTable& table = p_.store->files();
  const storage::FileTable::View own = table.view(file);
  return own.names.empty() && table.find(own.version.id).version.tag() != table.parent_tag(file);
}

void FilePublisher::publish_replaced_files() {
  for (const auto& [file, node] : files_with_writers()) {
    const storage::FileTable::View own = p_.store->files().view(file);
    if (own.names.empty() && own.has_changed() && !is_conflict(file))
      publish_now(file, node.file->fd.get(), Publication::periodic);
  }
}

// Nodes that keep one log open replace each other's versions. Each such conflict sends the whole file and
// saves a copy, so this function lets one through each minute.
bool FilePublisher::must_postpone_conflict(const storage::FilePtr& file) {
  constexpr auto kConflictInterval = std::chrono::minutes(1);
  std::erase_if(next_conflicts_, [](const auto& next) { return next.second <= monotonic_now(); });
  return is_conflict(file) &&
         !next_conflicts_.try_emplace(p_.store->files().view(file).version.id, deadline_in(kConflictInterval))
              .second;
}

// A file whose publication fails stays changed, so the next round tries again.
void FilePublisher::publish_changed_files() {
  storage::FileTable& table = p_.store->files();
  const std::vector<storage::FilePtr> due = table.changed_files(kPublicationAge);
  const auto writers = due.empty() ? std::map<storage::FilePtr, NodeView>() : files_with_writers();
  for (const storage::FilePtr& file : due) {
    if (!timer_.sleep_until(kLongAgo) || waiting_.is_paused(WaitingWrites::tree_change)) return;
    const auto writer = writers.find(file);
    const bool is_open = writer != writers.end();
    if (is_open && must_postpone_conflict(file)) continue;
    publish_now(file, is_open ? writer->second.file->fd.get() : -1,
                is_open ? Publication::periodic : Publication::closed);
    if (is_open && table.view(file).state == storage::TrackedFile::State::discarded)
      p_.nodes.store_write_state(writer->second.id, restart::WriteState::discarded);
  }
  if (!table.changed_files().empty()) timer_.schedule("", deadline_in(kPublicationInterval));
}

}  // namespace sluice::fuse
