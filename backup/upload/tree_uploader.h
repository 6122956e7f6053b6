#pragma once

#include <atomic>

#include "backup/archive/tree.h"
#include "backup/upload/pack_writer.h"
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
  TreeUploader(const UploadContext& context, storage::Store& local, ObjectStore& remote)
      : context_(context), local_(local), remote_(remote) {}

  /// Call after each change of the manifest.
  void changed() EXCLUDES(times_mutex_);
  /// False while a commit may depend on a file that the backup lacks (I18).
  bool has_required_files() const { return local_.manifest().files_end() <= uploaded_end_; }
  /// The backup has the manifest's entries up to here.
  storage::Manifest::Cursor uploaded_end() const { return uploaded_end_; }
  /// True if the clock has been set back since the last upload, so that a restore by time would miss its
  /// files.
  bool is_ahead_of_clock() const { return is_in_future(uploaded_ms_, context_.clock.wall_ms()); }
  /// Tree::identity() after the last successful upload(), or 0.
  std::uint64_t uploaded_identity() const { return uploaded_identity_; }
  /// True if the last upload() has found another cluster's point at the end of the backup, and has added
  /// none.
  bool has_foreign_head() const { return has_foreign_head_; }
  /// True if the backup has a later point than the last upload() has found.
  Result<bool> has_been_continued() EXCLUDES(mutex_);
  /// The time of the oldest change that is not uploaded, or 0.
  std::int64_t waiting_since_ms() const { return waiting_since_ms_; }

  /// Uploads the manifest's changes, and returns the latest point. A file that this node cannot read keeps
  /// its former state in the backup; see skipped().
  ///   Errc::busy         the backup is not this cluster's yet, and `adoption` is deferred
  ///   Errc::position     the backup has other files; the message gives the remedy
  ///   Errc::stale_epoch  a later primary writes the backup
  Result<TreeOrigin> upload(const UploadRequest& request, Adoption adoption) EXCLUDES(mutex_);
  /// Fails with the name of a file that the last upload has left out.
  Result<void> skipped() const EXCLUDES(mutex_);
  /// Downloads every file, and compares it with its digest. After Errc::corrupt, upload() replaces the
  /// damage.
  Result<void> verify(FunctionRef<bool()> cancelled) EXCLUDES(mutex_);

 private:
  Result<void> load_head(bool take_over, Adoption adoption) REQUIRES(mutex_);
  std::uint64_t known_end() const;
  Result<void> check_store() EXCLUDES(mutex_);
  void note_findings(const Tree& stored, std::uint64_t uploaded_before,
                     const std::set<storage::Digest>& damaged) EXCLUDES(mutex_);
  Result<void> check_may_continue(Adoption adoption) const REQUIRES(mutex_);
  struct FirstAndLast {
    std::int64_t first_ms = 0;
    std::int64_t last_ms = 0;
    bool has_moved = false;  ///< a directory has left or taken the path, which has changed all paths below it
  };
  using Times = std::map<std::string, FirstAndLast>;  ///< by path

  Result<void> upload_changes(bool checks_all) REQUIRES(mutex_);
  void add_modifications(Point& point, const Times& times, bool checks_all) const REQUIRES(mutex_);
  Result<void> write_changes(Points& changes, const Times& times, std::int64_t read_ms) REQUIRES(mutex_);
  Result<void> append(Points& changes) REQUIRES(mutex_);
  std::int64_t end_of_unseen_files(const storage::ManifestUpdate& update, const Times& times) const
      REQUIRES(mutex_);
  static std::set<std::int64_t> beginnings_of_periods(const Times& times);
  static std::optional<FirstAndLast> times_of(const std::string& path, const Times& times);
  Result<void> leave_first_point_behind() REQUIRES(mutex_);
  Result<void> write_all(Points& changes, std::uint64_t generation, std::int64_t time_ms) REQUIRES(mutex_);
  Result<void> upload_contents(Points& changes, std::uint64_t first_use) REQUIRES(mutex_);
  Result<void> write_file(const storage::Revision& file, const storage::ByteRanges& ranges, PackWriter& packs,
                          Extents& extents) const;
  Result<void> repeat_in_next_generation(TreeOrigin origin) REQUIRES(mutex_);
  Result<void> begin_generation(std::uint64_t generation, const TreeOrigin& origin, const Tree& state)
      REQUIRES(mutex_);
  TreeOrigin origin_at(std::int64_t time_ms, std::uint64_t sequence) const REQUIRES(mutex_);

  const UploadContext& context_;
  storage::Store& local_;
  ObjectStore& remote_;
  std::atomic<std::int64_t> waiting_since_ms_{0};
  std::atomic<std::uint64_t> uploaded_identity_{0};
  std::atomic<storage::Manifest::Cursor> uploaded_end_{0};
  std::atomic<bool> has_foreign_head_{false};
  std::atomic<std::int64_t> uploaded_ms_{0};  ///< the time of the latest point
  Mutex times_mutex_{"TreeUploader.times"};   ///< not held during requests
  storage::Manifest::Cursor times_cursor_ GUARDED_BY(times_mutex_) = local_.manifest().end();
  Times times_ GUARDED_BY(times_mutex_);  ///< of the changes that are not uploaded
  mutable Mutex mutex_{"TreeUploader"};   ///< held during the requests of an upload
  /// Its `contents` only tell which digests are stored, because a snapshot can move the bytes at any time.
  Tree head_ GUARDED_BY(mutex_);
  Checksum written_ GUARDED_BY(mutex_);  ///< Tree::identity() after the last point of this uploader
  /// The contents whose packs are stored for the point `retry_number_`, which a failure has kept from being
  /// written.
  std::map<storage::Digest, ListedContent> kept_for_retry_ GUARDED_BY(mutex_);
  std::uint64_t retry_number_ GUARDED_BY(mutex_) = 0;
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
