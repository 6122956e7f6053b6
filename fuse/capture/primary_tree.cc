#include "fuse/capture/primary_tree.h"

#include "base/log.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::fuse {
namespace {

thread_local bool caller_records_move = false;

}  // namespace

TreeAccess PrimaryTree::access() const {
  return context_.refuse_commits || refuses_changes_ ? TreeAccess::ending : TreeAccess::writable;
}

// ---- Names ----

void PrimaryTree::entry_changed(const std::string& path) {
  // The writer of a removed file must not delay a later database of that name.
  if (context_.writers.has_file(path) && !context_.store.stat(path)) context_.writers.unlinked(path);
  if (options_.recorder != nullptr) options_.recorder->record_subtree(path);
}

void PrimaryTree::entry_moved(const std::string& from, const std::string& to) {
  context_.writers.renamed(from, to);
  if (options_.recorder != nullptr && !caller_records_move) options_.recorder->record_move(from, to);
}

int PrimaryTree::without_recording_move(FunctionRef<int()> rename) {
  caller_records_move = true;
  const int err = rename();
  caller_records_move = false;
  return err;
}

void PrimaryTree::attributes_changed(const std::string& path) {
  if (options_.recorder != nullptr) options_.recorder->record_attributes(path);
}

// ---- Content ----

Published PrimaryTree::publish(const storage::FilePtr& file, Publication occasion) {
  if (occasion == Publication::withdrawn) return Published::read_only;  // it has just been promoted
  if (options_.recorder == nullptr) return Published::yes;
  storage::MountAccess* const mount = context_.access.load();
  if (access() == TreeAccess::ending || mount == nullptr) return Published::no_primary;
  storage::FileTable& table = context_.store.files();
  using enum storage::OpenFileRule;
  const auto taken = options_.recorder->publish(file, is_open(occasion), {context_.store, mount},
                                                is_awaited(occasion) ? all : unless_half_saved);
  if (taken.has_error())
    return taken.error().code == Errc::no_space ? Published::no_space : Published::failed;
  // A file that was in Place::replaced has been copied to a new inode, which has the names.
  const std::vector<std::string> names = table.find(table.view(file).version.id).names;
  switch (occasion) {
    case Publication::periodic:
    case Publication::withdrawn:
      return Published::yes;
    case Publication::paced:
      return options_.quorum != nullptr ? replicate(names) : Published::yes;
    case Publication::released:
    case Publication::closed: {
      const bool waits = quorum_ != nullptr && !names.empty() && quorum_->needs_quorum(names.front());
      if (waits && quorum_->await_manifest(names) != 0) return Published::not_durable;
      if (taken->file != nullptr && (waits || options_.quorum == nullptr)) ++file_commits_;
      break;
    }
    case Publication::synced:
      if (replicate(names) != Published::yes) return Published::not_durable;
  }
  table.apply(*taken, storage::FileEvent::confirmed);
  return Published::yes;
}

void PrimaryTree::publish_all(storage::OpenFileRule rule) const {
  const storage::MountAccess* const mount = context_.access.load();
  if (context_.store.files().has_unpublished_files() && options_.recorder != nullptr && mount != nullptr)
    options_.recorder->publish_all(*mount, rule);
}

void PrimaryTree::publish_for_commit() {
  if (!context_.store.files().has_unpublished_files()) return;
  publish_all();
  if (options_.quorum == nullptr || options_.holds_all_commits)
    ++file_commits_;  // otherwise only responses wait
}

bool PrimaryTree::has_unsynced_tree() const {
  return options_.recorder != nullptr &&
         (context_.store.files().has_unpublished_files() || context_.store.manifest().end() > synced_end_);
}

Published PrimaryTree::replicate(const std::vector<std::string>& paths) {
  storage::QuorumWaiter* const quorum = options_.quorum;
  publish_all();
  const storage::Manifest::Cursor end = context_.store.manifest().end();
  // After a power failure, content that the manifest does not list counts as damage.
  if (context_.store.manifest_file().sync().has_error()) return Published::not_durable;
  storage::SyncMode mode;
  for (const std::string& path : paths)
    mode = mode | (quorum != nullptr ? quorum->needed(path) : storage::SyncMode());
  if (const Result<void> confirmed = mode.waits() ? quorum->wait_for_manifest(end, mode) : Result<void>();
      confirmed.has_error()) {
    LOG_WARN("'{}': the change is made on this node, but a failover can undo it: {}", paths.front(),
             confirmed.error().message);
    return Published::not_durable;
  }
  if (quorum == nullptr || mode.waits()) synced_end_ = end;
  return Published::yes;
}

}  // namespace sluice::fuse
