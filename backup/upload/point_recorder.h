#pragma once

#include <atomic>
#include <deque>
#include <functional>

#include "backup/archive/database_point.h"
#include "backup/archive/history.h"
#include "backup/upload/uploader.h"
#include "base/function_ref.h"
#include "storage/store.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::backup {

/// nullopt if the manifest lacks the database, as it does just after a deletion.
std::optional<Attributes> current_attributes(const storage::Store& local, const storage::Database& database);

/// Turns states of a primary into restore points (docs/internals/restore-points.md).
///
/// A *cut* notes where the change logs and the manifest end at one moment. The uploaders stop at these
/// positions, and report the versions that they have written. Once all have, the cut is a restore point. A
/// cut that an uploader has passed is dropped. Makes no request to the store. Thread-safe.
class PointRecorder {
 public:
  using Cursor = storage::Manifest::Cursor;
  /// Receives each restore point, in order, while the recorder is locked. `mark` is the Origin::mark of the
  /// upload that is this point by itself, or 0.
  using Complete = std::function<void(std::int64_t time_ms, const Versions& all,
                                      const VersionRecord& application, std::uint32_t mark)>;
  /// nullopt while the data is partly undone. Otherwise a number that each undo changes. Does not block.
  using WholeState = std::function<std::optional<std::uint64_t>()>;
  /// A position at which an upload of one database has to end.
  struct Stop {
    std::uint64_t cut = 0;
    Txid txid;  ///< in the change log
    std::optional<Attributes> attributes;
    std::int64_t time_ms = 0;  ///< the label of the cut
  };

  /// The references outlive it. `whole_state` may be empty.
  PointRecorder(storage::Store& local, const UploadContext& context, Complete complete,
                WholeState whole_state = {})
      : local_(local),
        context_(context),
        complete_(std::move(complete)),
        whole_state_(std::move(whole_state)) {}

  /// While it is nullopt, no cut becomes a restore point.
  std::optional<std::uint64_t> whole_state() const { return whole_state_ ? whole_state_() : 0; }

  /// These two do not block, and may be called with a commit lock held.
  void changed(const std::string& name) EXCLUDES(changes_mutex_);
  void manifest_changed() EXCLUDES(changes_mutex_);
  /// True if something has changed since the last cut.
  bool has_changes() const EXCLUDES(changes_mutex_);
  /// The following points have `name` as Version::State::unknown, until it changes.
  void note_unknown(const std::string& name) EXCLUDES(mutex_);

  /// Makes a cut, and returns the databases that have to be uploaded for it. `read_files`, if set, begins an
  /// upload of the files, and returns the end of the manifest that it has read.
  std::set<std::string> cut(std::optional<FunctionRef<Cursor()>> read_files) EXCLUDES(mutex_, changes_mutex_);
  /// Makes a cut that stays until the uploaders have reached it, even through an outage. It keeps the present
  /// versions of all files readable for that. Returns the databases to upload, like cut().
  std::set<std::string> hold_cut() EXCLUDES(mutex_, changes_mutex_);
  /// The files of a held cut.
  struct HeldFiles {
    Cursor end = 0;
    storage::ManifestUpdate all;
  };
  /// Those of the first held cut that still waits for them; nullptr if there is none.
  std::shared_ptr<const HeldFiles> held_files() const EXCLUDES(mutex_);
  /// The positions that the uploads of `name` still have to reach, in order.
  std::vector<Stop> stops(const std::string& name) const EXCLUDES(mutex_);
  /// The end of the manifest at the first cut that has `txid` of `name`; the highest cursor if there is none.
  Cursor manifest_end_at(const std::string& name, Txid txid) const EXCLUDES(mutex_);
  /// True if the next restore point differs from the last one only in this position of `name`.
  bool is_only_change(const std::string& name, const Stop& stop) const EXCLUDES(mutex_);
  /// Reports the backup's `version` of `name` at `stop`; nullopt if its upload has gone further. `mark` and
  /// `time_ms` are those of that upload, if it has got the mark of this point.
  void reached(const std::string& name, const Stop& stop, std::optional<Version> version,
               std::uint32_t mark = 0, std::int64_t time_ms = 0) EXCLUDES(mutex_);
  /// Reports that the backup has the manifest up to `end`, with this Tree::identity().
  void reached_files(Cursor end, std::uint64_t identity) EXCLUDES(mutex_);

  /// True if the cuts so far give `name` this version, or may still do so.
  bool has(const std::string& name, const Version& version) const EXCLUDES(mutex_);
  /// What the cuts that are not complete yet need of `name`.
  Needs needs(const std::string& name) const EXCLUDES(mutex_);
  /// When the oldest cut was made that is in no restore point yet; nullopt if there is none. Does not block.
  std::optional<MonotonicTime> incomplete_since() const;
  /// The number of cuts so far, and of the last one that has become a restore point.
  std::pair<std::uint64_t, std::uint64_t> counts() const EXCLUDES(mutex_);

 private:
  struct Position {
    Stop stop{};
    std::optional<Version> version{};
    bool is_passed = false;
    bool is_open() const { return !version && !is_passed; }
  };
  struct Cut {
    std::uint64_t number = 0;
    MonotonicTime since{};  ///< when it was made, or the first cut that it has taken in
    std::int64_t time_ms = 0;
    Cursor manifest_end = 0;
    std::optional<std::uint64_t> files{};
    std::map<std::string, Position> databases{};  ///< those that have changed since the previous cut
    bool is_torn = false;                         ///< it has only a part of a rename or of an undo
    std::shared_ptr<const HeldFiles> held{};
    std::string application{};  ///< storage::kVersionAttribute
    std::uint32_t mark = 0;
  };

  std::set<std::string> make_cut(FunctionRef<void(Cut&)> note_files) REQUIRES(mutex_)
      EXCLUDES(changes_mutex_);
  bool is_required(std::size_t index) const REQUIRES(mutex_);
  bool may_become_point(const Cut& cut) const REQUIRES(mutex_);
  bool splits_rename(const std::string& name) const REQUIRES(mutex_);
  void merge_into_next(std::size_t index) REQUIRES(mutex_);
  void finish_cuts() REQUIRES(mutex_);

  storage::Store& local_;
  const UploadContext& context_;
  const Complete complete_;
  const WholeState whole_state_;

  mutable Mutex changes_mutex_{"PointRecorder.changes"};
  std::set<std::string> changed_ GUARDED_BY(changes_mutex_);
  bool has_manifest_changed_ GUARDED_BY(changes_mutex_) = true;
  /// Its end after its last change, and the time of that.
  std::pair<Cursor, std::int64_t> manifest_changed_at_ GUARDED_BY(changes_mutex_){local_.manifest().end(), 0};

  mutable Mutex mutex_{"PointRecorder"};
  std::deque<Cut> cuts_ GUARDED_BY(mutex_);
  std::map<std::string, Txid> positions_ GUARDED_BY(mutex_);  ///< at the last cut
  Versions versions_ GUARDED_BY(mutex_);                      ///< at the last restore point
  Cursor read_end_ GUARDED_BY(mutex_) = 0;                    ///< of the last upload of files that has begun
  std::optional<std::pair<Cursor, std::uint64_t>> files_ GUARDED_BY(mutex_);  ///< see reached_files()
  std::uint64_t made_ GUARDED_BY(mutex_) = 0;
  std::uint64_t completed_ GUARDED_BY(mutex_) = 0;
  std::atomic<MonotonicTime> incomplete_since_{MonotonicTime::max()};  ///< changes under mutex_
};

}  // namespace sluice::backup
