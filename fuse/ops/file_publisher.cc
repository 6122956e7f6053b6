#include "fuse/ops/file_publisher.h"

#include "base/check.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse {
namespace {

/// A program that rewrites a file faster than this never has an unfinished state published.
constexpr auto kPublicationAge = std::chrono::seconds(2);
constexpr auto kPublicationInterval = std::chrono::milliseconds(500);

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
    table.restore_id(file, stored.file_id);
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
  if (occasion != Publication::synced && is_published(file->tracked)) return then(std::move(request));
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

void FilePublisher::publish_later(const std::shared_ptr<const BackingFile>& file) {
  if (file == nullptr || file->tracked == nullptr) return;
  finish_if_no_writer(file->tracked);
  if (is_published(file->tracked)) return;
  dispatcher_.post([this, file] { (void)publish_now(file->tracked, file->fd.get(), Publication::closed); },
                   &pool_);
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
    (void)publish_now(file, is_open ? writer->second.file->fd.get() : -1,
                      is_open ? Publication::periodic : Publication::closed);
    if (is_open && table.view(file).state == storage::TrackedFile::State::discarded)
      p_.nodes.store_write_state(writer->second.id, restart::WriteState::discarded);
  }
  if (!table.changed_files().empty()) timer_.schedule("", deadline_in(kPublicationInterval));
}

}  // namespace sluice::fuse
