#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "backup/status_board.h"
#include "backup/upload/point_recorder.h"
#include "backup/upload/uploader.h"
#include "base/scheduler.h"
#include "storage/store.h"

namespace sluice::backup {

/// Runs the uploaders of all databases for one store, with backoff after errors. An upload ends at the cuts
/// of the PointRecorder, and goes beyond them only if a client waits for the upload. Uploads the target of a
/// rename before it continues the source (I17). Thread-safe.
class UploadQueue {
 public:
  struct Hooks {
    /// Runs before each upload, which fails with its error.
    std::function<Result<void>()> prepare;
    /// Runs after a database's backup has been continued or found to be this node's, or has lacked space.
    std::function<void(const std::string& name)> maintain;
    /// Runs if a database's backup has a version that no cut has.
    std::function<void(const std::string& name)> needs_cut;
    /// Runs if an upload has failed, although the store answers.
    std::function<void(const std::string& name)> failed = [](const std::string&) {};
    /// See HistoryKeeper::next_mark().
    std::function<std::uint32_t(const std::string& name)> next_mark = [](const std::string&) { return 0u; };
    /// Tests whether the store takes a small write now. Blocks.
    std::function<bool()> takes_writes = [] { return true; };
  };
  /// The references outlive it.
  UploadQueue(storage::Store& local, ObjectStore& remote, const UploadContext& context,
              PointRecorder& recorder, StatusBoard& board, Hooks hooks);

  /// Notes a change for lag(), and schedules an upload if a commit waits for it. Does not block, and may be
  /// called with a commit lock held.
  void changed(const std::string& name) EXCLUDES(mutex_);
  /// Schedules an upload up to the last cut.
  void cut_made(const std::string& name) EXCLUDES(mutex_);
  /// Uploads `name` without the usual interval, now and until the backup has its deletion.
  void hurry_until_deleted(const std::string& name) EXCLUDES(mutex_);
  /// Schedules an upload at once. Returns a ticket for await().
  std::uint64_t request(const std::string& name, const UploadRequest& request) EXCLUDES(mutex_);
  /// Waits for the first upload that began after the request, and returns the latest restore point, if any.
  /// Errc::cancelled once `cancelled` returns true; it is polled.
  Result<std::optional<DatabasePoint>> await(const std::string& name, std::uint64_t ticket,
                                             const std::function<bool()>& cancelled) EXCLUDES(mutex_);

  /// The age of the oldest change that is not uploaded.
  Duration lag() const EXCLUDES(mutex_);
  /// True if an upload of each of these databases has succeeded.
  bool has_uploaded(const std::vector<std::string>& names) const EXCLUDES(mutex_);
  /// True if every database has been compared with its backup, and none was found to be another node's.
  bool owns_backup() const EXCLUDES(mutex_);
  /// True if the last upload has succeeded, or has failed only for lack of space, which expiry can free.
  bool allows_maintenance(const std::string& name) const EXCLUDES(mutex_);
  bool has_succeeded(const std::string& name) const EXCLUDES(mutex_);
  /// True if its uploads keep failing while the store works, so that the restore points go on without it.
  bool is_left_out(const std::string& name) const EXCLUDES(mutex_);

  /// The latest restore point as of the last successful upload: of `name`, and of all databases that have
  /// one.
  std::optional<DatabasePoint> head(const std::string& name) const EXCLUDES(mutex_);
  Heads heads() const EXCLUDES(mutex_);

  Scheduler& scheduler() { return scheduler_; }

 private:
  struct Entry {
    /// Held during requests, by the database's own job or by that of a rename's source. A thread holds at
    /// most one of these.
    Mutex upload_mutex{"UploadQueue.upload"};
    std::unique_ptr<Uploader> uploader GUARDED_BY(upload_mutex);
    bool was_active GUARDED_BY(upload_mutex) = false;  ///< since the last Hooks::maintain
    // UploadQueue::mutex_ guards the rest.
    UploadRequest request;
    MonotonicTime not_before{};
    bool is_hurried = false;
    bool is_requested = false;
    bool has_succeeded = false;
    std::optional<MonotonicTime> uncut_since;      ///< a change that no cut has
    std::optional<MonotonicTime> waiting_since;    ///< a change that no upload has begun to read
    std::optional<MonotonicTime> uploading_since;  ///< a change that the running or failed upload has
    unsigned failures = 0;
    unsigned own_failures = 0;  ///< those of the last ones in a row that were not the whole store's
    std::uint64_t begun = 0;    ///< uploads
    std::uint64_t ended = 0;
    std::optional<DatabasePoint> head;  ///< outlasts a failure
    Result<std::optional<DatabasePoint>> outcome = make_error(Errc::busy, "it has not been uploaded yet");
  };
  void run(const std::string& name) EXCLUDES(mutex_);
  Result<void> upload_cuts(const std::string& name, UploadRequest& request) EXCLUDES(mutex_);
  void leave_out(const std::string& name) EXCLUDES(mutex_);
  Entry& entry_of(const std::string& name) EXCLUDES(mutex_);
  /// `sources` are the databases whose uploads wait for this one on the calling thread. Without `attributes`,
  /// it uses the present ones.
  Result<void> upload(const std::string& name, UploadRequest request, std::set<std::string> sources,
                      std::optional<Attributes> attributes = std::nullopt) EXCLUDES(mutex_);
  /// Uploads the database of `rename` under its present name. Returns the time from which a restore no longer
  /// needs the source.
  Result<std::int64_t> upload_target(const storage::Rename& rename, const std::set<std::string>& sources)
      EXCLUDES(mutex_);
  /// The time of the target's latest restore point, if that is known to include `rename`.
  std::optional<std::int64_t> time_of_target(const storage::Rename& rename) EXCLUDES(mutex_);
  Attributes attributes_of(const storage::Database& database, const Uploader& uploader) const;

  storage::Store& local_;
  ObjectStore& remote_;
  const UploadContext& context_;
  PointRecorder& recorder_;
  StatusBoard& board_;
  const Hooks hooks_;
  mutable Mutex mutex_{"UploadQueue"};
  CondVar ended_;
  std::map<std::string, Entry> entries_ GUARDED_BY(mutex_);  ///< never erased
  Scheduler scheduler_;
};

/// The pause before the next attempt after `failures` consecutive ones that ended with `error`.
Duration retry_delay(const Error& error, unsigned failures);

}  // namespace sluice::backup
