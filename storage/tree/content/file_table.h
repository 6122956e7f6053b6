// Knows a node's ordinary files, and keeps each published version readable while a replica or a backup needs
// it (I18). docs/internals/files.md describes the states of a file, and the events that change them.
//
// A version normally takes no space, because its bytes are those of the file in the backing tree. Every
// operation that would destroy them goes through the table, which first saves them in DATA/tmp:
//
//   operation                         the version's bytes afterwards
//   append, rename, link              stay in the file
//   removal of the file's last name   a hard link in DATA/tmp
//   overwrite, truncation             a copy of the affected ranges in DATA/tmp
#pragma once

#include <sys/stat.h>

#include <array>
#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "base/function_ref.h"
#include "base/mutex.h"
#include "base/name_locks.h"
#include "base/os.h"
#include "base/thread_pool.h"
#include "storage/tree/content/block_index.h"
#include "storage/tree/content/redo_log.h"

namespace sluice::storage {

/// For the log and the status, after FileTable::report_refusal().
inline constexpr const char* kRefusalRemedy =
    "a file has one writer, so a replica can create and replace files, but not append to them, change them "
    "in "
    "place or lock them. Keep the file on each node with --local, store its data in the database, or run the "
    "application with --run-on primary";

/// An open file that is being rewritten may be half saved. If nobody waits for it, it is held back this long.
inline constexpr auto kLongestRewrite = std::chrono::seconds(10);

/// What a client's write does to the file as a whole.
enum class Edit {
  modification,  ///< it builds on the published content, and is valid only while that is the present version
  replacement,   ///< the client has created or emptied the file, and does not append
};

/// Everything that can change a TrackedFile::State. The diagram in docs/internals/files.md has these names.
enum class FileEvent {
  written,             ///< a write, truncation, creation or rename has given it unpublished bytes
  version_taken,       ///< see FileTable::take_version()
  confirmed,           ///< its closed version is as durable as `sync` requires, or it has no writer (I18)
  must_resend,         ///< the version that was taken has not been published
  writes_dropped,      ///< its writes count as made before its removal or replacement
  no_longer_ordinary,  ///< it has become a database, a side file or a local file
  discard,             ///< its content will never reach the cluster
  found_at_start,      ///< it has other bytes than the listed ones
  listed,              ///< the manifest lists the bytes that were found
  resumed,  ///< after a hot restart, a writer has it open with writes since its last close or fsync
};

/// One inode of the backing tree. It lives while it has a name, a handle or a Content.
class TrackedFile {
 public:
  /// How the inode's bytes relate to its version.
  enum class State {
    unchanged,  ///< since its version, if it has one
    changed,
    publishing,  ///< unchanged since take_version(), but the next close must still publish that version
    found,       ///< it had changed when the node started
    discarded,   ///< the cluster will not get its content, so its writes and closes must fail
  };
  /// How the inode relates to the file with its FileVersion::id.
  enum class Place {
    named,
    replaced,  ///< another node's version of the file has a new inode, which has taken the names
    removed,   ///< no inode with the id has a name
  };
  TrackedFile(ino_t inode, std::shared_ptr<ThreadPool> trash) : inode_(inode), trash_(std::move(trash)) {}
  ~TrackedFile();
  TrackedFile(const TrackedFile&) = delete;
  TrackedFile& operator=(const TrackedFile&) = delete;

  ino_t inode() const { return inode_; }
  /// Held from FileTable::take_version() until the version is published. Only a commit lock is taken before
  /// it.
  Mutex& publication_mutex() LOCK_RETURNED(publication_mutex_) { return publication_mutex_; }

 private:
  friend class FileTable;

  const ino_t inode_;
  const std::shared_ptr<ThreadPool> trash_;
  Mutex publication_mutex_{"TrackedFile.publication"};
  /// Held during a write, and while a version is cut off from later writes.
  Mutex writes_{"TrackedFile.writes"};
  // FileTable::mutex_ guards the rest.
  State state_ = State::unchanged;
  Edit edit_ = Edit::replacement;             ///< of the last write
  std::weak_ptr<const UniqueFd> descriptor_;  ///< the mount's, while a client has the file open
  std::vector<std::string> names_;
  confined::Path kept_;  ///< a hard link in DATA/tmp, if the file has lost its last name
  UniqueFd nameless_;    ///< a descriptor, if it had neither when a version was taken
  FileVersion version_;  ///< the last one taken or installed
  ContentPtr content_;   ///< of version_; nullptr without a version or without a name
  ByteRanges written_;   ///< since the last of readers_ was made
  std::vector<std::weak_ptr<Content>> readers_;  ///< the contents that read from this inode, oldest first
  std::uint64_t stored_id_ = 0;                  ///< see write_file_id()
  std::uint64_t events_ = 0;  ///< how many have applied; lets FileTable::apply() recognise an outdated View
  std::atomic<bool> was_changed_in_place_ = false;  ///< see the function in FileTable
  std::atomic<bool> has_closed_writes_ = false;     ///< likewise
};
using FilePtr = std::shared_ptr<TrackedFile>;

/// nullopt if the event does not apply in that state, which then stays.
std::optional<TrackedFile::State> next_state(TrackedFile::State state, FileEvent event);

/// Paths are relative to the mount. An int result is 0 or an errno. Thread-safe. Sends no request to the
/// mount, and takes no lock of the manifest.
class FileTable {
 public:
  /// A snapshot of a TrackedFile.
  struct View {
    FilePtr file;  ///< nullptr if there is none
    TrackedFile::State state{};
    std::vector<std::string> names{};
    FileVersion version{};  ///< only `id` is set while the file has never had a version
    ContentPtr content{};
    std::uint64_t events = 0;
    TrackedFile::Place place = TrackedFile::Place::removed;
    Edit edit{};
    bool has_descriptor = false;  ///< so its bytes can be read even without a name

    bool has_changed() const { return state == TrackedFile::State::changed; }
    bool has_version() const { return version.digest != Digest{}; }
    Revision revision() const { return {version, content}; }
    /// False if a publication, of an open or of a closed version, would repeat the last one.
    bool needs_publication(bool is_open) const {
      return has_changed() || (!is_open && state == TrackedFile::State::publishing);
    }
  };
  /// Why this node cannot store or read a file.
  struct Problem {
    std::string message;
    bool is_lacking = false;  ///< a commit may depend on the file, and this node's disk is the cause
  };

  /// Holds a file's publication_mutex(), and keeps the file among unpublished_files() meanwhile.
  class PublicationLock {
   public:
    PublicationLock(FileTable& table, FilePtr file);
    ~PublicationLock();
    PublicationLock(const PublicationLock&) = delete;
    PublicationLock& operator=(const PublicationLock&) = delete;

   private:
    FileTable& table_;
    const FilePtr file_;
  };

  /// `node_id` outlives the table.
  FileTable(FileSystem& fs, std::string data_dir, const std::atomic<NodeId>& node_id);
  ~FileTable();

  View find(const std::string& path) const EXCLUDES(mutex_);
  /// The file with this FileVersion::id, if it has a name.
  View find(std::uint64_t id) const EXCLUDES(mutex_);
  View view(const FilePtr& file) const EXCLUDES(mutex_);
  enum class Entry {
    absent,
    confirmed_file,  ///< see FileVersion::is_unconfirmed()
    unconfirmed_file,
    other,  ///< an entry of the backing tree that the table does not know
  };
  /// No change through the table can come between the look at the table and that at the backing tree.
  Entry classify(const std::string& path) const EXCLUDES(mutex_);
  /// The file at `path`, which the table adds if it has none with that inode, or if `is_new`. nullptr if
  /// `path` has another inode by now.
  FilePtr track(const std::string& path, ino_t inode, bool is_new = false) EXCLUDES(mutex_);
  /// Lets take_version() reach the file through a client's descriptor, after it has lost its last name.
  void set_descriptor(const FilePtr& file, const std::shared_ptr<const UniqueFd>& fd) EXCLUDES(mutex_);
  /// For a node's start, when no client can change the tree: adds the file at `path` with a known version.
  void adopt(const std::string& path, ino_t inode, const FileVersion& version) EXCLUDES(mutex_);
  /// After a hot restart, the file for a handle whose path no longer leads to `inode`. If `may_have_name`, it
  /// searches all files for that inode. Otherwise, or without a match, it returns a new file without a name,
  /// whose publication replaces the file with this FileVersion::id.
  FilePtr track_inherited(ino_t inode, std::uint64_t id, bool may_have_name) EXCLUDES(mutex_);
  /// For a node's start: gives a file that track() has just added the id that it had before.
  void set_id(const FilePtr& file, std::uint64_t id) EXCLUDES(mutex_);
  /// Call when `path` stops being an ordinary file. Its version may become unreadable.
  void forget(const std::string& path) EXCLUDES(mutex_);

  // ---- Changes of the backing tree. Each function calls `perform` at most once. ----

  /// `perform` changes no bytes outside the result of `find_range`, except that it may extend the file with
  /// zeros. No other change of the file comes between the two calls. Blocks for a copy if a version has those
  /// bytes. EIO for a discarded file.
  int write(const FilePtr& file, Edit edit, FunctionRef<ByteRange()> find_range, FunctionRef<int()> perform)
      EXCLUDES(mutex_);
  int remove(const std::string& path, FunctionRef<int()> perform) EXCLUDES(mutex_);
  /// For a file or a directory.
  int rename(const std::string& from, const std::string& to, FunctionRef<int()> perform) EXCLUDES(mutex_);
  /// RENAME_EXCHANGE of two files.
  int exchange(const std::string& one, const std::string& other, FunctionRef<int()> perform) EXCLUDES(mutex_);
  int link(const std::string& from, const std::string& to, FunctionRef<int()> perform) EXCLUDES(mutex_);

  // ---- Versions ----

  /// Changes the state of `seen.file` as next_state() says. An event that would make the file `unchanged` is
  /// ignored if another one has come since `seen`, because the caller has then decided about earlier bytes.
  /// Does nothing if `seen` has no file.
  void apply(const View& seen, FileEvent event) EXCLUDES(mutex_);
  /// After a hot restart, for an open file that has had writes since its last close or fsync.
  void resume_writes(const FilePtr& file, Edit edit) EXCLUDES(mutex_);
  /// True if the file's unpublished writes have overwritten or cut off bytes of its version.
  bool is_being_rewritten(const FilePtr& file) const EXCLUDES(mutex_);
  /// Call during close(2). The kernel reports the end of the open only after that call has returned.
  void note_close(const FilePtr& file) EXCLUDES(mutex_);
  /// True if a writer has closed the file since its last version, even if the next writer has begun.
  static bool has_closed_writes(const FilePtr& file) { return file->has_closed_writes_; }
  /// The files that have been in State::changed for at least `age`.
  std::vector<FilePtr> changed_files(Duration age = {}) const EXCLUDES(mutex_);
  /// The files with writes that the manifest may lack: the changed ones, and those with a PublicationLock.
  std::vector<FilePtr> unpublished_files() const EXCLUDES(mutex_);
  /// False if there are none. Takes no lock, because each commit asks.
  bool has_unpublished_files() const { return has_unpublished_files_; }
  /// `listener` runs when changed_files() stops being empty. It must not block or use the table.
  void set_listener(std::function<void()> listener) EXCLUDES(mutex_);
  /// Makes the file's present content its version, and hashes the blocks that were written. The caller holds
  /// its publication_mutex(). The file is then in State::publishing until FileEvent::confirmed. The version
  /// is on disk, or the next sync() includes it.
  Result<View> take_version(const FilePtr& file, bool is_open) EXCLUDES(mutex_);
  /// The same, but returns an empty View for a file that a writer has been rewriting for less than
  /// kLongestRewrite. No write comes between that test and the version. `is_open_for_writing` gets a name.
  Result<View> take_version_unless_half_saved(const FilePtr& file, bool is_open,
                                              FunctionRef<bool(const std::string&)> is_open_for_writing)
      EXCLUDES(mutex_);
  /// Sets the file's version without hashing. Keeps the file's Content, or creates one from its bytes.
  View set_version(const FilePtr& file, const FileVersion& version) EXCLUDES(mutex_);
  /// Like set_version(), for a caller that has found the content of `version` in the file. Does nothing if a
  /// client has published other content since then, which must not be undone.
  View set_version_if_same_content(const FilePtr& file, const FileVersion& version) EXCLUDES(mutex_);

  // ---- Content ----

  BlockIndex& blocks() { return blocks_; }
  /// Takes over the file at the absolute `path`, which has `ranges` of a version of `size` bytes. `base` has
  /// the others. Without a `base`, the file must be synced.
  ContentPtr stage(const std::string& path, std::uint64_t size, ByteRanges ranges, ContentPtr base) const;
  /// The first `size` bytes of `content`. With nullptr, they are lost.
  ContentPtr prefix(const ContentPtr& content, std::uint64_t size) const;
  /// If `content` is staged over the unchanged `file`, and differs little from it, writes the difference into
  /// the file, durably, and makes `version` the file's. Returns the offset of the first byte that may have
  /// changed, or nullopt if the file needs a new inode. A crash leaves the old version, the new one or, after
  /// an append, a state between them.
  Result<std::optional<std::uint64_t>> patch(const FilePtr& file, const ContentPtr& content,
                                             const FileVersion& version) EXCLUDES(mutex_);
  /// Held while another writer's version replaces the file with this id. Taken after a publication_mutex().
  Mutex& replacement_mutex(std::uint64_t id) { return replacement_mutexes_.of(id); }
  /// Completes a patch() that a crash has interrupted. Call it first when a node starts.
  Result<void> recover() { return redo_log_.replay(); }
  /// What install() expects to find under the name.
  struct Expected {
    FilePtr file;                ///< nullptr accepts anything
    std::uint64_t base_tag = 0;  ///< unless it is 0, `file` must be exactly the version with that base_tag()
  };
  /// Gives `path` a new inode with `version`, copying `content` unless it is staged. `prepare` receives the
  /// inode's temporary path, and a function that renames it to `path`, which it must call. That function
  /// fails with ESTALE if the name does not have what is `expected`.
  Result<View> install(const std::string& path, const ContentPtr& content, const FileVersion& version,
                       const Expected& expected,
                       FunctionRef<Result<void>(const confined::Path&, FunctionRef<int()>)> prepare)
      EXCLUDES(mutex_);
  /// True if replication has changed the size, owner or mode of the inode at `path`, or an earlier process
  /// may have. The mount's clients make all other changes themselves, so their kernel knows those.
  bool was_changed_in_place(const std::string& path) const EXCLUDES(mutex_);
  static void note_change_in_place(const FilePtr& file) { file->was_changed_in_place_ = true; }
  /// Corrects a size that the caller has read in the middle of an appending patch().
  void hide_append(struct stat& st) const EXCLUDES(mutex_);
  /// An unused absolute path in DATA/tmp.
  std::string temporary_path() const;

  // ---- Durability ----

  /// Makes the next sync() include the file or directory `path` and its name.
  void note_unsynced(const std::string& path) EXCLUDES(mutex_);
  /// Does no I/O if nothing is unsynced. ManifestFile calls it before each of its own syncs.
  Result<void> sync() EXCLUDES(mutex_, sync_mutex_);

  // ---- Problems ----

  /// Logs the problem if it is new.
  void report(const std::string& path, Problem problem) EXCLUDES(mutex_);
  void clear_problem(const std::string& path) EXCLUDES(mutex_);
  std::map<std::string, Problem> problems() const EXCLUDES(mutex_);
  /// True while a problem has Problem::is_lacking.
  bool lacks_files() const EXCLUDES(mutex_);
  /// Logs that a client may not modify or lock `file`, unless recently_refused() has its name already.
  void report_refusal(const View& file) EXCLUDES(mutex_);
  /// The names of the files with such a refusal in the last ten minutes.
  std::set<std::string> recently_refused() const EXCLUDES(mutex_);

 private:
  struct Append {
    ino_t inode = 0;
    off_t from = 0;
    off_t to = 0;
  };

  confined::Path locate(const std::string& path) const;
  View view_of(const FilePtr& file) const REQUIRES(mutex_);
  /// False if a client has written the file since its version, also while the next one is being taken.
  bool has_bytes_of_version(const TrackedFile& file) const REQUIRES(mutex_);
  /// The only function that changes a state.
  void apply_locked(const FilePtr& file, FileEvent event) REQUIRES(mutex_);
  void set_version_locked(const FilePtr& file, const FileVersion& version, ContentPtr content)
      REQUIRES(mutex_);
  View set_known_version_locked(const FilePtr& file, const FileVersion& version) REQUIRES(mutex_);
  /// Makes a Content of the present bytes, which later writes preserve.
  ContentPtr add_reader(const FilePtr& file, std::uint64_t size) REQUIRES(mutex_);
  Content::Opener opener_of(const FilePtr& file) const;
  void preserve(const FilePtr& file, const std::vector<ByteRange>& ranges) EXCLUDES(mutex_);
  void add_name(const FilePtr& file, const std::string& path) REQUIRES(mutex_);
  void note_unsynced_locked(const std::string& path) REQUIRES(mutex_);
  void drop_name(const std::string& path) REQUIRES(mutex_);
  /// Runs `perform`, which takes the name `path` from its file.
  int take_name(const std::string& path, FunctionRef<int()> perform) REQUIRES(mutex_);
  Result<ContentPtr> copy_to_temporary(const ContentPtr& content, std::uint64_t size) const;

  FileSystem& fs_;
  const std::string data_dir_;
  const std::atomic<NodeId>& node_id_;
  const std::shared_ptr<ThreadPool> trash_ = std::make_shared<ThreadPool>("file-trash", 1);
  BlockIndex blocks_;
  RedoLog redo_log_{fs_, data_dir_};
  NameLocks replacement_mutexes_{"FileTable.replacement"};
  Mutex sync_mutex_{"FileTable.sync"};
  mutable Mutex mutex_{"FileTable"};  ///< held during renames and removals, but not during reads and writes
  std::map<std::string, FilePtr> by_name_ GUARDED_BY(mutex_);
  std::unordered_map<std::uint64_t, FilePtr> by_id_ GUARDED_BY(mutex_);  ///< the files with a name
  std::map<FilePtr, MonotonicTime> changed_ GUARDED_BY(mutex_);          ///< since when
  std::set<FilePtr> publishing_ GUARDED_BY(mutex_);                      ///< those with a PublicationLock
  std::atomic<bool> has_unpublished_files_{false};                       ///< changes under mutex_
  /// Each path with the serial of its last change. The empty path stands for the whole file system.
  std::map<std::string, std::uint64_t> unsynced_ GUARDED_BY(mutex_);
  std::uint64_t unsynced_serial_ GUARDED_BY(mutex_) = 0;
  Append last_append_ GUARDED_BY(mutex_);
  std::map<std::string, Problem> problems_ GUARDED_BY(mutex_);
  std::map<std::string, MonotonicTime> refusals_ GUARDED_BY(mutex_);  ///< until when each is reported
  std::function<void()> listener_ GUARDED_BY(mutex_);
};

std::int64_t modified_ns_of(const struct stat& st);
/// Sets the modification time, and leaves the access time.
int set_modified_ns(const confined::Path& path, std::int64_t modified_ns);
/// Syncs the files and directories at these absolute paths, or their whole file system if they are many.
/// Ignores missing ones.
Result<void> sync_paths(FileSystem& fs, const std::vector<std::string>& paths, const std::string& data_dir);

}  // namespace sluice::storage
