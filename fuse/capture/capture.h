// Turns the transactions committed on a primary into change sets (I1-I3; docs/internals/capture.md).
#pragma once

#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/thread_pool.h"
#include "fuse/observer.h"
#include "storage/capture/context.h"
#include "storage/mount_access.h"
#include "storage/store.h"
#include "storage/tree/manifest_recorder.h"

namespace sluice::fuse {

struct CaptureOptions : storage::PipelineOptions {
  int poll_us = 1000;       ///< polling interval for busy databases; a quarter of it while commits are rare
  int idle_after_ms = 200;  ///< after this long without a change, inotify replaces polling
  /// Databases that are not served: their files cannot be opened (OrphanFence::refused()).
  std::map<std::string, Error> refused;
  /// See Observer::lock_arbiter(). Outlives the mount's use of capture.
  LockArbiter* lock_arbiter = nullptr;
  /// Receives changes of metadata, and outlives capture. May be nullptr.
  const storage::ManifestRecorder* recorder = nullptr;
  /// No application runs on another node, so only an fsync and a commit wait for changes of the tree.
  bool is_only_writer = false;
};

using storage::CaptureCounters;

/// The mount's observer on a primary. Thread-safe.
class Capture : public Observer {
 public:
  /// `pool` is used for captures and parked operations.
  static std::unique_ptr<Capture> create(storage::Store& store, ThreadPool& pool, CaptureOptions options);

  /// Finds the databases in the backing tree and captures the commits that the previous process missed. Call
  /// before the mount serves requests, and after OrphanFence has cut off the clients of earlier mounts (I9).
  virtual Result<void> recover() = 0;
  /// Starts the tailer once the mount serves requests. `access` must outlive stop().
  virtual Result<void> start(storage::MountAccess& access) = 0;
  /// Captures the committed transactions and makes them durable. Blocks, so a FUSE worker must not call it.
  /// Errc::not_found for an unknown database; Errc::unavailable after stop() or hand_over().
  virtual Result<void> capture_now(const std::string& database) = 0;
  /// capture_now() can succeed although the files have content that the log lacks. This then returns
  /// Errc::busy while a program is writing or replacing them, or Errc::unsupported if capture skips them.
  virtual Result<void> check_logged(const std::string& database) = 0;
  /// Like capture_now(), for every database that has uncaptured commits. It visits only those that have been
  /// written recently. Continues after an error, and returns the first one that `matters`:
  /// - Errc::unavailable: a client has committed without a journal, and the database is still locked.
  /// - Errc::in_use: it has uncaptured writes that responses need not wait for, because they are uncommitted
  ///   or the status already reports the database as not replicated.
  /// - Errc::io: the database has stopped.
  /// - Errc::unsupported: it has commits that cannot be replicated (I14).
  virtual Result<void> capture_all(FunctionRef<bool(const storage::Database&, const Error&)> matters) = 0;
  /// Publishes the writes to ordinary files that have ended.
  virtual void publish_files(storage::OpenFileRule rule) = 0;
  static bool is_replicated(const storage::Database& database, const Error& error) {
    return database.fault().empty() && error.code != Errc::unsupported;
  }
  /// Publishes all files, and then captures the databases that can be replicated and have not stopped.
  Result<void> capture_all() {
    publish_files(storage::OpenFileRule::all);
    return capture_all(
        [](const auto& database, const Error& error) { return is_replicated(database, error); });
  }
  /// Sets or removes one of the node's attributes of the root, and waits until a failover would keep that.
  /// Errc::unsupported if the file system has no extended attributes.
  virtual Result<void> commit_root_attribute(const char* name, const std::optional<std::string>& value) = 0;
  /// The same, but it waits for no other node and no backup.
  virtual Result<void> set_root_attribute(const char* name, const std::optional<std::string>& value) = 0;
  /// True if capture_all() would log nothing, and would succeed. May be false needlessly. It may
  /// wait for one poll of the tailer and read WAL headers, but never waits for a sync or a client.
  virtual bool has_captured_all() = 0;
  /// Serves a withheld database (Store::withhold()) with its files as they are, and replicates their
  /// difference from the log. Blocks. Errc::not_found if it is not withheld.
  virtual Result<void> adopt_withheld(const std::string& database) = 0;
  /// Renames the synced database `file`, a copy of `source` outside the backing tree, to the unused name
  /// `name`, and captures it. Blocks, with `sync` until the quorum has it. Errc::exists; Errc::not_found if
  /// the directory is missing.
  virtual Result<void> add_branch(const std::string& source, const std::string& name,
                                  const std::string& file) = 0;
  /// Calls `place`, which either puts a restored database at `name` or withholds that name, and then serves
  /// it accordingly. `content` describes that database, and saves reading it; it is nullptr if there is none.
  /// No client may be using the name. Blocks.
  virtual Result<void> add_restored(const std::string& name, const HashedPages* content,
                                    FunctionRef<Result<void>()> place) = 0;
  /// Closes the files that capture holds open through the mount, which would prevent the unmount.
  virtual void release_mount() = 0;
  virtual const CaptureCounters& counters() const = 0;
  /// I6. While true, commits that need a file operation fail with EIO: journal commits, unjournaled writes,
  /// removals and renames. Rollbacks succeed. To stop WAL commits, the caller holds SQLite's write locks.
  virtual void refuse_commits(bool refuse) = 0;
  /// Makes TreeObserver::access() TreeAccess::ending, as refuse_commits() does, but lets running changes
  /// finish.
  virtual void refuse_tree_changes() = 0;
  /// True while a program such as cp has a database's file open for writing. The kernel reports a close
  /// asynchronously, so this can stay true for a moment after the program has exited. Takes no commit lock.
  virtual bool has_open_copy() = 0;
  /// Replaces stop() when the node steps down and the mount already has another observer. Captures the
  /// remaining commits and makes them durable. Returns the databases for which that failed; their content is
  /// unknown. The caller holds SQLite's write locks on all databases except `in_use`, which have an open
  /// transaction.
  virtual std::set<std::string> hand_over(const std::set<std::string>& in_use) = 0;
  /// Captures the remaining commits and records a clean stop. Call after the mount has stopped.
  virtual void finish() = 0;
  /// Calls finish(), and releases the databases, whose pages can be read until then.
  virtual void stop() = 0;
};

}  // namespace sluice::fuse
