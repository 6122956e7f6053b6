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
/// After a pause this long, closed files are published at once. Many of them then share one update.
constexpr auto kWritePause = std::chrono::milliseconds(20);
/// A file that is being rewritten may use this many windows, so that its writer is rarely paced in the middle
/// of a save.
constexpr std::uint64_t kWindowsOfRewrite = 16;

}  // namespace

void FilePublisher::resume() {
  for (const OpenFile& handle : p_.handles.list()) {
    const restart::NodeRecord stored = p_.nodes.stored_record(handle.node);
    if (!handle.write_access || stored.file_id == 0) continue;
    const auto node = open_nodes_.find_node(handle.node);
    const storage::FilePtr file = node && node->file ? node->file->tracked : nullptr;
    if (file == nullptr) continue;
    storage::FileTable& table = p_.store->files();
    table.set_descriptor(file, {node->file, &node->file->fd});
    if (stored.write_state == restart::WriteState::discarded)
      table.apply(table.view(file), storage::FileEvent::discard);
    if (stored.write_state == restart::WriteState::modification)
      table.resume_writes(file, storage::Edit::modification);
    if (stored.write_state == restart::WriteState::replacement)
      table.resume_writes(file, storage::Edit::replacement);
  }
}

void FilePublisher::start(std::function<void()> adopt_open_copies) {
  adopt_open_copies_ = std::move(adopt_open_copies);
  if (p_.store != nullptr)
    p_.store->files().set_listener([this] { timer_.schedule("", deadline_in(kPublicationInterval)); });
}

void FilePublisher::stop() {
  if (p_.store != nullptr) p_.store->files().set_listener({});
  timer_.join();
}

bool FilePublisher::is_published(const storage::FilePtr& file) const {
  if (!file->publication_mutex().try_lock()) return false;  // the running publication may fail
  const storage::FileTable::View view = p_.store->files().view(file);
  file->publication_mutex().unlock();
  return !view.needs_publication(false) && view.state != storage::TrackedFile::State::discarded;
}

Published FilePublisher::publish_now(const storage::FilePtr& file, Publication occasion) {
  CHECK(file != nullptr);
  const Published result = ObserverSwitch::Use(p_.observers)->files().publish(file, occasion);
  if (result != Published::yes) finish_if_no_writer(file);
  return result;
}

// If a close misses the quorum, each later close publishes the file again. That must end with the last
// writer, or a later close on this node could overwrite another node's newer version.
void FilePublisher::finish_if_no_writer(const storage::FilePtr& file) {
  if (!file->publication_mutex().try_lock()) return;  // the running publication may be a periodic one
  const storage::FileTable::View view = p_.store->files().view(file);
  file->publication_mutex().unlock();
  if (view.state == storage::TrackedFile::State::publishing && !view.version.is_open &&
      !files_with_writers().contains(file))
    p_.store->files().apply(view, storage::FileEvent::confirmed);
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
        Published result{};
        {
          // A rename has locked its directories, and may wait for an inode that an FSYNC has locked.
          const EntryInvalidator::Deferral deferral(p_.entries);
          result = publish_now(file->tracked, occasion);
        }
        if (result == Published::no_primary) return wait(std::move(*parked));
        if (result != Published::yes && occasion == Publication::paced) window_.failed();
        if (ticket != nullptr) waiting_.end_outage(WaitingWrites::kTree);
        result != Published::yes ? parked->error(to_errno(result)) : then(std::move(*parked));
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
  const std::uint64_t windows = p_.store->files().is_being_rewritten(file->tracked) ? kWindowsOfRewrite : 1;
  const std::uint64_t due =
      window_.add(bytes, ObserverSwitch::Use(p_.observers)->files().file_commits(), windows);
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
  if (!observer->files().has_unsynced_tree()) return request.error(0);
  const auto parked =
      std::make_shared<std::pair<ObserverSwitch::Use, Request>>(std::move(observer), std::move(request));
  dispatcher_.post([parked, path] { parked->second.error(to_errno(parked->first->files().sync_tree(path))); },
                   &pool_);
}

void FilePublisher::publish_later(const std::shared_ptr<const BackingFile>& file) {
  if (file == nullptr || file->tracked == nullptr) return;
  finish_if_no_writer(file->tracked);
  if (is_published(file->tracked)) return;
  const storage::FileTable::View view = p_.store->files().view(file->tracked);
  if (!ObserverSwitch::Use(p_.observers)->files().publishes_at_close() && !view.names.empty()) {
    p_.store->files().apply(view, storage::FileEvent::must_resend);  // as a closed version
    return timer_.schedule("", deadline_in(kWritePause));
  }
  dispatcher_.post([this, file] { publish_now(file->tracked, Publication::released); }, &pool_);
}

// A failover keeps what was published last, and many programs cannot read a file that they had half saved.
// Each publication includes all changed files, so the timers hold back all of them. A commit or an fsync does
// not wait for this.
bool FilePublisher::awaits_end_of_rewrite(const std::map<storage::FilePtr, NodeView>& writers) const {
  const storage::FileTable& table = p_.store->files();
  const auto is_named = [&table](const storage::FilePtr& file) { return !table.view(file).names.empty(); };
  if (std::ranges::any_of(table.changed_files(storage::kLongestRewrite), is_named)) return false;
  return std::ranges::any_of(writers, [&](const auto& writer) {
    return is_named(writer.first) && table.is_being_rewritten(writer.first);
  });
}

// A file whose publication fails stays changed, so the next round tries again.
void FilePublisher::publish_changed_files() {
  adopt_open_copies_();
  storage::FileTable& table = p_.store->files();
  const auto writers = files_with_writers();
  std::vector<storage::FilePtr> due = table.changed_files(kPublicationAge);
  const MonotonicTime paused_at = last_write_.load() + kWritePause;
  const bool closes_publish = ObserverSwitch::Use(p_.observers)->files().publishes_at_close();
  if (!closes_publish && paused_at <= monotonic_now())
    std::ranges::copy_if(table.changed_files(), std::back_inserter(due),
                         [&writers](const storage::FilePtr& file) { return !writers.contains(file); });
  if (awaits_end_of_rewrite(writers)) due.clear();
  for (const storage::FilePtr& file : due) {
    if (!timer_.sleep_until(kLongAgo) || waiting_.is_paused(WaitingWrites::tree_change)) return;
    const auto writer = writers.find(file);
    if (writer != writers.end()) {
      publish_now(file, Publication::periodic);
      if (table.view(file).state == storage::TrackedFile::State::discarded)
        p_.nodes.store_write_state(writer->second.id, restart::WriteState::discarded);
    } else if (const auto view = table.view(file); view.place == storage::TrackedFile::Place::replaced) {
      // No call waits, so the other node has won.
      if (!files_with_writers().contains(file)) table.apply(view, storage::FileEvent::writes_dropped);
    } else if (!is_published(file)) {
      publish_now(file, Publication::released);
    }
  }
  const bool awaits_pause = !closes_publish && paused_at > monotonic_now();
  if (table.has_unpublished_files())
    timer_.schedule("", awaits_pause ? deadline_in(kWritePause) : deadline_in(kPublicationInterval));
}

}  // namespace sluice::fuse
