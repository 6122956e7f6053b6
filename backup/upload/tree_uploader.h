#pragma once

#include <atomic>

#include "backup/archive/tree.h"
#include "backup/upload/pack_writer.h"
#include "backup/upload/point_recorder.h"
#include "backup/upload/uploader.h"
#include "storage/store.h"
#include "storage/tree/content/block_index.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::backup {

/// Appends a primary's ordinary files, directories and links to its backup. Each point is an object that
/// must not exist, so two writers cannot both continue the same one (I15). An upload waits for no request but
/// those of another upload.
/// Thread-safe; the functions from upload() on block on the store.
class TreeUploader {
 public:
  enum class Adoption {
    allowed,  ///< nothing shows that the backup is another node's
    deferred,
  };

  /// The references outlive it.
  TreeUploader(const UploadContext& context, storage::Store& local, ObjectStore& remote,
               PointRecorder& recorder)
      : context_(context), local_(local), remote_(remote), recorder_(recorder) {}

  using Cursor = storage::Manifest::Cursor;
  /// Gets a function that reads the manifest and returns its end, and calls it once.
  using AroundRead = std::function<void(FunctionRef<Cursor()>)>;
  /// Of an upload that is too large for one request.
  struct Progress {
    MonotonicTime began{};
    std::uint64_t bytes = 0;
    std::uint64_t bytes_left = 0;
  };

  /// Call after each change of the manifest.
  void changed();
  /// nullopt unless such an upload is running.
  std::optional<Progress> progress() const EXCLUDES(progress_mutex_);
  /// The backup has the manifest's entries up to here.
  storage::Manifest::Cursor uploaded_end() const { return uploaded_end_; }
  /// Tree::identity() after the last successful upload(), or 0.
  std::uint64_t uploaded_identity() const { return uploaded_identity_; }
  /// True if the last upload() has found another cluster's point at the end of the backup, and has added
  /// none.
  bool has_foreign_head() const { return has_foreign_head_; }
  /// The packs that its points have added since the last call.
  std::set<PackId> take_new_packs() EXCLUDES(progress_mutex_);
  /// True once an upload() has succeeded.
  bool has_uploaded() const { return has_uploaded_; }
  /// The time of the oldest change that is not uploaded, or 0.
  std::int64_t waiting_since_ms() const { return waiting_since_ms_; }

  /// Uploads the manifest's changes, and returns the latest point. A file that this node cannot read keeps
  /// its former state in the backup; see skipped().
  ///   Errc::busy         the backup is not this cluster's yet, and `adoption` is deferred
  ///   Errc::position     the backup has other files; the message gives the remedy
  ///   Errc::stale_epoch  a later primary writes the backup
  Result<TreeOrigin> upload(const UploadRequest& request, Adoption adoption,
                            const AroundRead& around_read = {}) EXCLUDES(mutex_);
  /// Fails with the name of a file that the last upload has left out.
  Result<void> skipped() const EXCLUDES(mutex_);
  /// Downloads the files that use a pack for which `reads` is true, and compares them with their digests.
  /// Returns the packs that it has read completely. After Errc::corrupt, upload() replaces the damage.
  Result<std::set<PackId>> verify(FunctionRef<bool(const PackId&)> reads, FunctionRef<bool()> cancelled)
      EXCLUDES(mutex_);
  /// Makes the next upload repeat the points that are lost, and the files whose pack is missing, too short or
  /// among the `damaged` keys.
  Result<void> check_store(const std::set<std::string>& damaged = {}) EXCLUDES(mutex_);

 private:
  Result<void> load_head(bool take_over, Adoption adoption) REQUIRES(mutex_);
  std::uint64_t known_end() const;
  void note_findings(const Tree& stored, std::uint64_t uploaded_before,
                     const std::set<storage::Digest>& damaged) EXCLUDES(mutex_);
  Result<void> check_may_continue(Adoption adoption) const REQUIRES(mutex_);
  Result<void> upload_changes(bool checks_all, const AroundRead& around_read,
                              const PointRecorder::HeldFiles* held) REQUIRES(mutex_);
  std::set<std::string> keep_only_changes(storage::ManifestUpdate& update) const REQUIRES(mutex_);
  void add_modifications(Point& point, std::set<std::string> paths, bool checks_all) const REQUIRES(mutex_);
  Result<void> append(Points& changes) REQUIRES(mutex_);
  Result<void> leave_first_point_behind() REQUIRES(mutex_);
  Result<void> write_all(Points& changes, std::uint64_t generation) REQUIRES(mutex_);
  Result<void> upload_contents(Points& changes, std::uint64_t first_use) REQUIRES(mutex_);
  Result<void> write_file(const storage::Revision& file, const storage::ByteRanges& ranges, PackWriter& packs,
                          Extents& extents);
  Result<void> read_unfinished(std::uint64_t first_use) REQUIRES(mutex_);
  void set_progress(std::optional<Progress> progress) EXCLUDES(progress_mutex_);
  Result<void> repeat_in_next_generation(TreeOrigin origin) REQUIRES(mutex_);
  Result<void> begin_generation(std::uint64_t generation, TreeOrigin origin, Tree&& state) REQUIRES(mutex_);
  TreeOrigin origin_at(std::int64_t time_ms, std::uint64_t sequence) const REQUIRES(mutex_);

  const UploadContext& context_;
  storage::Store& local_;
  ObjectStore& remote_;
  PointRecorder& recorder_;
  std::atomic<std::int64_t> waiting_since_ms_{0};
  std::atomic<bool> has_uploaded_{false};
  std::atomic<std::uint64_t> uploaded_identity_{0};
  std::atomic<storage::Manifest::Cursor> uploaded_end_{0};
  std::atomic<bool> has_foreign_head_{false};
  mutable Mutex progress_mutex_{"TreeUploader.progress"};
  std::optional<Progress> progress_ GUARDED_BY(progress_mutex_);
  std::set<PackId> new_packs_ GUARDED_BY(progress_mutex_);
  mutable Mutex mutex_{"TreeUploader"};  ///< held during the requests of an upload
  /// Its `contents` only tell which digests are stored, because a snapshot can move the bytes at any time.
  Tree head_ GUARDED_BY(mutex_);
  Checksum written_ GUARDED_BY(mutex_);  ///< Tree::identity() after the last point of this uploader
  /// The beginnings of contents whose packs are stored for the point `retry_number_`, which a failure or a
  /// restart has kept from being written.
  std::map<storage::Digest, ListedContent> kept_for_retry_ GUARDED_BY(mutex_);
  std::uint64_t retry_number_ GUARDED_BY(mutex_) = 0;
  /// The keys of the objects that record this for the next process; nullopt until they have been listed.
  std::optional<std::vector<std::string>> unfinished_ GUARDED_BY(mutex_);
  std::set<std::uint64_t> damaged_ids_
      GUARDED_BY(mutex_);  ///< of the files that must be uploaded again as a whole
  bool is_head_loaded_ GUARDED_BY(mutex_) = false;
  std::optional<Checksum> first_head_ GUARDED_BY(mutex_);  ///< Tree::identity() before the first upload
  std::optional<Checksum> announced_ GUARDED_BY(mutex_);  ///< the head at the last UploadWaiters::uploading()
  bool has_left_first_point_ GUARDED_BY(mutex_) = false;
  storage::Manifest::Cursor cursor_ GUARDED_BY(mutex_) = 0;
  std::map<std::string, std::string> skipped_ GUARDED_BY(mutex_);  ///< the reason, by path
};

}  // namespace sluice::backup
