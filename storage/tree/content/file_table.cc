#include "storage/tree/content/file_table.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>

#include "base/check.h"
#include "base/log.h"
#include "base/parallel.h"
#include "storage/tree/content/overwrite_marks.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/types/ids.h"

namespace sluice::storage {
namespace {

using FileState = TrackedFile::State;

constexpr std::int64_t kNanosecondsPerSecond = 1'000'000'000;
/// Above this many paths, one sync of the file system is cheaper, although it waits for unrelated writes.
constexpr std::size_t kMaxSeparateSyncs = 128;
/// A smaller file costs less to copy than to overwrite through the redo log.
constexpr std::uint64_t kMinOverwrittenFileBytes = 256u << 10;

std::uint64_t total_size(const std::vector<ByteRange>& ranges) {
  std::uint64_t total = 0;
  for (const ByteRange& range : ranges) total += range.size();
  return total;
}

Result<UniqueFd> duplicate(int fd) {
  UniqueFd copy(::fcntl(fd, F_DUPFD_CLOEXEC, 0));
  return copy ? Result<UniqueFd>(std::move(copy)) : errno_error("dup", errno);
}

/// Extends the file `fd`, which has `size` bytes, with the rest of `content`, durably. Holes stay holes.
Result<void> extend(int fd, std::uint64_t size, const Content& content) {
  TRY(content.read_data({size, content.size()}, [fd](std::uint64_t at, ByteView piece) {
    return write_full(fd, at, piece, "the file");
  }));
  if (::ftruncate(fd, static_cast<off_t>(content.size())) != 0) return errno_error("extend the file", errno);
  return sync_data(fd, "the file");
}

}  // namespace

std::int64_t modified_ns_of(const struct stat& st) {
  constexpr std::int64_t kLimit = INT64_MAX / kNanosecondsPerSecond - 1;
  return std::clamp<std::int64_t>(st.st_mtim.tv_sec, -kLimit, kLimit) * kNanosecondsPerSecond +
         st.st_mtim.tv_nsec;
}

int set_modified_ns(const confined::Path& path, std::int64_t modified_ns) {
  const std::int64_t borrow = modified_ns % kNanosecondsPerSecond < 0 ? 1 : 0;
  const timespec times[2] = {{0, UTIME_OMIT},
                             {modified_ns / kNanosecondsPerSecond - borrow,
                              modified_ns % kNanosecondsPerSecond + borrow * kNanosecondsPerSecond}};
  return confined::set_times(path, times);
}

Result<void> sync_paths(FileSystem& fs, const std::vector<std::string>& paths, const std::string& data_dir) {
  if (paths.size() > kMaxSeparateSyncs) {
    const Result<void> synced = fs.sync_everything(data_dir);
    if (synced.has_value() || synced.error().code != Errc::unsupported) return synced;
  }
  const auto sync_one = [&](std::size_t i) -> Result<void> {
    UniqueFd file;
    const int err = confined::open(fs.locate(paths[i]), O_RDONLY, 0, file);
    if (err == EACCES) return fs.sync_everything(data_dir);
    // A link, a socket or a FIFO may have taken the name. None of them has content to sync.
    if (err == ENOENT || err == ENOTDIR || err == ELOOP || err == ENXIO) return {};
    if (err != 0) return errno_error("open " + paths[i], err);
    if (struct stat st{}; ::fstat(file.get(), &st) == 0 && !S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode))
      return {};
    return ::fsync(file.get()) == 0 ? Result<void>() : errno_error("fsync " + paths[i], errno);
  };
  if (paths.size() > 3) return for_each_in_parallel(paths.size(), sync_one);
  for (std::size_t i = 0; i < paths.size(); ++i) TRY(sync_one(i));
  return {};
}

std::optional<TrackedFile::State> next_state(TrackedFile::State state, FileEvent event) {
  using enum TrackedFile::State;
  const auto only_if = [](bool applies, TrackedFile::State next) {
    return applies ? std::optional(next) : std::nullopt;
  };
  if (state == discarded) return std::nullopt;
  switch (event) {
    case FileEvent::written:
      return changed;
    case FileEvent::version_taken:
      return publishing;
    case FileEvent::confirmed:
      return only_if(state == publishing, unchanged);
    case FileEvent::must_resend:
      return only_if(state == publishing, changed);
    case FileEvent::writes_dropped:
      return only_if(state == changed || state == publishing, unchanged);
    case FileEvent::no_longer_ordinary:
      return unchanged;
    case FileEvent::discard:
      return discarded;
    case FileEvent::found_at_start:
      return only_if(state == unchanged, found);
    case FileEvent::listed:
      return only_if(state == found, unchanged);
    case FileEvent::resumed:
      break;
  }
  return state == found ? changed : only_if(state == unchanged, publishing);
}

// Removing a large file takes long, and the last reference can end on any thread.
TrackedFile::~TrackedFile() {
  if (!kept_.relative.empty()) trash_->post([path = kept_] { (void)confined::unlink(path); });
}

FileTable::PublicationLock::PublicationLock(FileTable& table, FilePtr file) NO_THREAD_SAFETY_ANALYSIS
    : table_(table),
      file_(std::move(file)) {
  file_->publication_mutex().lock();
  MutexLock lock(table_.mutex_);
  table_.publishing_.insert(file_);
  table_.has_unpublished_files_ = true;
}

FileTable::PublicationLock::~PublicationLock() NO_THREAD_SAFETY_ANALYSIS {
  {
    MutexLock lock(table_.mutex_);
    table_.publishing_.erase(file_);
    table_.has_unpublished_files_ = !table_.changed_.empty() || !table_.publishing_.empty();
  }
  file_->publication_mutex().unlock();
}

FileTable::FileTable(FileSystem& fs, std::string data_dir, const std::atomic<NodeId>& node_id)
    : fs_(fs), data_dir_(std::move(data_dir)), node_id_(node_id) {}

// A file with a name and its content refer to each other.
FileTable::~FileTable() {
  {
    MutexLock lock(mutex_);
    for (const auto& [name, file] : by_name_) file->content_.reset();
  }
  trash_->stop();
}

confined::Path FileTable::locate(const std::string& path) const {
  return fs_.locate(data_dir_ + "/fs/" + path);
}

std::string FileTable::temporary_path() const {
  return data_dir_ + "/tmp/file-" + to_hex(random_u64());
}

// ---- Names ----

FileTable::View FileTable::view_of(const FilePtr& file) const {
  using Place = TrackedFile::Place;
  const Place place = !file->names_.empty()                ? Place::named
                      : by_id_.contains(file->version_.id) ? Place::replaced
                                                           : Place::removed;
  return {file,           file->state_,   file->names_,
          file->version_, file->content_, file->events_,
          place,          file->edit_,    !file->descriptor_.expired()};
}

bool FileTable::has_bytes_of_version(const TrackedFile& file) const {
  return file.state_ != FileState::changed && file.content_ != nullptr &&
         file.content_ == file.readers_.back().lock();
}

FileTable::View FileTable::view(const FilePtr& file) const {
  MutexLock lock(mutex_);
  return view_of(file);
}

FileTable::View FileTable::find(const std::string& path) const {
  MutexLock lock(mutex_);
  const auto it = by_name_.find(path);
  return it != by_name_.end() ? view_of(it->second) : View();
}

FileTable::View FileTable::find(std::uint64_t id) const {
  MutexLock lock(mutex_);
  const auto it = by_id_.find(id);
  CHECK(it == by_id_.end() || (it->second->version_.id == id && !it->second->names_.empty()));
  return it != by_id_.end() ? view_of(it->second) : View();
}

FileTable::Entry FileTable::classify(const std::string& path) const {
  MutexLock lock(mutex_);
  if (const auto it = by_name_.find(path); it != by_name_.end())
    return it->second->version_.is_unconfirmed() ? Entry::unconfirmed_file : Entry::confirmed_file;
  struct stat st{};
  return confined::stat(locate(path), st) == 0 ? Entry::other : Entry::absent;
}

FilePtr FileTable::track(const std::string& path, ino_t inode, bool is_new) {
  MutexLock lock(mutex_);
  if (const auto it = by_name_.find(path); it != by_name_.end() && it->second->inode_ == inode && !is_new)
    return it->second;
  if (struct stat st{}; confined::stat_regular(locate(path), st) != 0 || st.st_ino != inode) return nullptr;
  auto file = std::make_shared<TrackedFile>(inode, trash_);
  file->version_.id = random_u64();
  add_name(file, path);
  return file;
}

void FileTable::set_descriptor(const FilePtr& file, const std::shared_ptr<const UniqueFd>& fd) {
  MutexLock lock(mutex_);
  file->descriptor_ = fd;
}

void FileTable::adopt(const std::string& path, ino_t inode, const FileVersion& version) {
  const auto file = std::make_shared<TrackedFile>(inode, trash_);
  {
    MutexLock lock(mutex_);
    file->stored_id_ = file->version_.id = version.id;
    file->was_changed_in_place_ = true;
    add_name(file, path);
  }
  set_version(file, version);
}

FilePtr FileTable::track_inherited(ino_t inode, std::uint64_t id, bool may_have_name) {
  MutexLock lock(mutex_);
  if (may_have_name)
    for (const auto& [name, file] : by_name_)
      if (file->inode_ == inode) return file;
  auto file = std::make_shared<TrackedFile>(inode, trash_);
  file->version_ = with_unknown_content({.id = id});
  return file;
}

void FileTable::set_id(const FilePtr& file, std::uint64_t id) {
  MutexLock lock(mutex_);
  CHECK(file->content_ == nullptr && !file->names_.empty());
  by_id_.erase(std::exchange(file->version_.id, id));
  by_id_[id] = file;
}

void FileTable::forget(const std::string& path) {
  MutexLock lock(mutex_);
  const auto it = by_name_.find(path);
  if (it != by_name_.end() && it->second->names_.size() == 1)
    apply_locked(it->second, FileEvent::no_longer_ordinary);
  drop_name(path);
}

void FileTable::add_name(const FilePtr& file, const std::string& path) {
  CHECK(file != nullptr && !path.empty());
  drop_name(path);
  by_name_[path] = file;
  by_id_.try_emplace(file->version_.id, file);
  file->names_.push_back(path);
}

void FileTable::drop_name(const std::string& path) {
  const auto node = by_name_.extract(path);
  if (node.empty()) return;
  TrackedFile& file = *node.mapped();
  const auto erased = std::erase(file.names_, path);
  CHECK(erased == 1);  // by_name_ and names_ agree
  if (!file.names_.empty()) return;
  file.content_.reset();
  if (last_append_.inode == file.inode_) last_append_ = {};  // another file may get the inode number
  if (const auto it = by_id_.find(file.version_.id); it != by_id_.end() && it->second == node.mapped())
    by_id_.erase(it);
}

// If the link fails, the version is lost. A removal must work on a full disk.
int FileTable::take_name(const std::string& path, FunctionRef<int()> perform) {
  const auto it = by_name_.find(path);
  const bool is_last = it != by_name_.end() && it->second->names_.size() == 1;
  const auto has_bytes = [](const std::weak_ptr<Content>& reader) {
    const ContentPtr content = reader.lock();
    return content != nullptr && content->size() != 0;
  };
  const bool is_needed = is_last && std::ranges::any_of(it->second->readers_, has_bytes);
  const confined::Path kept = is_needed ? fs_.locate(temporary_path()) : confined::Path();
  const bool is_kept = is_needed && confined::link(locate(path), kept) == 0;
  if (const int err = perform(); err != 0) {
    if (is_kept) (void)confined::unlink(kept);
    return err;
  }
  if (is_kept) it->second->kept_ = kept;
  drop_name(path);
  return 0;
}

int FileTable::remove(const std::string& path, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  return take_name(path, perform);
}

int FileTable::rename(const std::string& from, const std::string& to, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  const auto source = by_name_.find(from);
  const auto target = by_name_.find(to);
  if (from == to ||
      (source != by_name_.end() && target != by_name_.end() && target->second == source->second))
    return perform();  // changes nothing
  if (const int err = take_name(to, perform); err != 0) return err;
  // Files that were removed outside the mount may be left.
  while (!range_below(by_name_, to).empty()) drop_name(std::string(range_below(by_name_, to).begin()->first));
  std::vector<decltype(by_name_)::node_type> moved;
  const auto below = range_below(by_name_, from);
  for (auto it = below.begin(); it != below.end();) moved.push_back(by_name_.extract(it++));
  if (auto file = by_name_.extract(from)) moved.push_back(std::move(file));
  const auto next = range_below(by_name_, to).end();
  for (auto& node : moved) {
    const bool is_unsynced = unsynced_.erase(node.key()) != 0;
    std::string& name = *std::ranges::find(node.mapped()->names_, node.key());
    node.key() = name.replace(0, from.size(), to);
    if (is_unsynced) note_unsynced_locked(name);
    by_name_.insert(next, std::move(node));
  }
  return 0;
}

int FileTable::exchange(const std::string& one, const std::string& other, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  if (const int err = perform(); err != 0) return err;
  auto first = by_name_.extract(one);
  auto second = by_name_.extract(other);
  for (const auto& [node, name] : {std::pair(&first, other), std::pair(&second, one)}) {
    if (node->empty()) continue;
    *std::ranges::find(node->mapped()->names_, node->key()) = name;
    node->key() = name;
    by_name_.insert(std::move(*node));
    note_unsynced_locked(name);
  }
  return 0;
}

int FileTable::link(const std::string& from, const std::string& to, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  const auto source = by_name_.find(from);
  const FilePtr file = source != by_name_.end() ? source->second : nullptr;
  if (const int err = take_name(to, perform); err != 0 || file == nullptr) return err;
  add_name(file, to);
  if (unsynced_.contains(from)) note_unsynced_locked(to);
  return 0;
}

// ---- Writes and versions ----

void FileTable::apply(const View& seen, FileEvent event) {
  if (seen.file == nullptr) return;
  MutexLock lock(mutex_);
  const bool is_outdated = seen.events != seen.file->events_;
  if (is_outdated && next_state(seen.file->state_, event) == FileState::unchanged) return;
  apply_locked(seen.file, event);
}

void FileTable::apply_locked(const FilePtr& file, FileEvent event) {
  const std::optional<FileState> next = next_state(file->state_, event);
  if (!next) return;
  ++file->events_;
  if (std::exchange(file->state_, *next) == *next) return;
  if (*next != FileState::changed) {
    changed_.erase(file);
  } else if (changed_.emplace(file, monotonic_now()).second && changed_.size() == 1 && listener_) {
    listener_();
  }
  has_unpublished_files_ = !changed_.empty() || !publishing_.empty();
}

// A file that is `unchanged` has its content in the manifest, or has been replaced. Its close still has to
// publish it and wait for the quorum.
void FileTable::resume_writes(const FilePtr& file, Edit edit) {
  MutexLock lock(mutex_);
  file->edit_ = edit;
  apply_locked(file, FileEvent::resumed);
}

bool FileTable::is_being_rewritten(const FilePtr& file) const {
  MutexLock lock(mutex_);
  return file->state_ == FileState::changed && file->written_.overlaps({0, file->version_.size});
}

void FileTable::note_close(const FilePtr& file) {
  MutexLock lock(mutex_);
  if (file->state_ == FileState::changed) file->has_closed_writes_ = true;
}

std::vector<FilePtr> FileTable::unpublished_files() const {
  MutexLock lock(mutex_);
  std::vector<FilePtr> files(publishing_.begin(), publishing_.end());
  for (const auto& [file, since] : changed_)
    if (!publishing_.contains(file)) files.push_back(file);
  return files;
}

std::vector<FilePtr> FileTable::changed_files(Duration age) const {
  MutexLock lock(mutex_);
  const MonotonicTime now = monotonic_now();
  std::vector<FilePtr> files;
  for (const auto& [file, since] : changed_) {
    CHECK(file->state_ == FileState::changed);
    if (now - since >= age) files.push_back(file);
  }
  return files;
}

void FileTable::set_listener(std::function<void()> listener) {
  MutexLock lock(mutex_);
  listener_ = std::move(listener);
  if (listener_ && !changed_.empty()) listener_();
}

int FileTable::write(const FilePtr& file, Edit edit, FunctionRef<ByteRange()> find_range,
                     FunctionRef<int()> perform) {
  CHECK(file != nullptr);
  MutexLock writing(file->writes_);
  const ByteRange range = find_range();
  std::uint64_t overwritten_id = 0;
  {
    MutexLock lock(mutex_);
    if (file->state_ == FileState::discarded) return EIO;
    // The first overwrite since the version marks the file. Emptying it reaches the disk together with its
    // time.
    const ByteRange listed{0, file->version_.size};
    if (!range.within(listed).empty() && !file->written_.overlaps(listed) &&
        range != ByteRange{0, kEndOfFile})
      overwritten_id = file->version_.id;
    if (last_append_.inode == file->inode_) last_append_ = {};
    file->written_.add(range);
    file->edit_ = edit;
    apply_locked(file, FileEvent::written);
  }
  if (overwritten_id != 0)
    ignore_error(mark_as_overwritten(fs_, data_dir_, overwritten_id),
                 "writing in place works on a full disk");
  preserve(file, {range});
  return perform();
}

// The caller holds file->writes_. If a copy fails, that version is lost: truncating a file must work on a
// full disk.
void FileTable::preserve(const FilePtr& file, const std::vector<ByteRange>& ranges) {
  std::vector<ContentPtr> readers;
  {
    MutexLock lock(mutex_);
    for (const std::weak_ptr<Content>& reader : file->readers_)
      if (ContentPtr content = reader.lock()) readers.push_back(std::move(content));
  }
  for (const ContentPtr& content : readers) {
    for (const ByteRange& range : ranges) {
      const Result<void> preserved =
          content->preserve(range, [this] { return fs_.locate(temporary_path()); });
      if (preserved.has_error() && preserved.error().code != Errc::not_found)
        LOG_WARN("a file is being overwritten, and other nodes have to wait for its next version: {}",
                 preserved.error().message);
    }
  }
}

Content::Opener FileTable::opener_of(const FilePtr& file) const {
  return [this, file]() -> Result<UniqueFd> {
    MutexLock lock(mutex_);
    const bool has_path = !file->names_.empty() || !file->kept_.relative.empty();
    if (!has_path && !file->nameless_) return make_error(Errc::not_found, "this version has been removed");
    if (!has_path) return duplicate(file->nameless_.get());
    UniqueFd fd;
    const int err = confined::open_regular(file->names_.empty() ? file->kept_ : locate(file->names_.front()),
                                           O_RDONLY, 0, fd);
    if (err != 0) return errno_error("open", err);
    return fd;
  };
}

ContentPtr FileTable::add_reader(const FilePtr& file, std::uint64_t size) {
  const auto content = std::make_shared<Content>(size, opener_of(file), trash_);
  std::erase_if(file->readers_, [](const std::weak_ptr<Content>& reader) { return reader.expired(); });
  file->readers_.push_back(content);
  return content;
}

Result<FileTable::View> FileTable::take_version(const FilePtr& file, bool is_open) {
  return take_version_unless_half_saved(file, is_open, [](const std::string&) { return false; });
}

Result<FileTable::View> FileTable::take_version_unless_half_saved(
    const FilePtr& file, bool is_open, FunctionRef<bool(const std::string&)> is_open_for_writing) {
  std::shared_ptr<const UniqueFd> descriptor;  // if this is its last user, it closes without the mutex
  Revision former;
  FileVersion version{.is_open = is_open};
  ContentPtr content;
  ByteRanges written;
  bool has_name = false;
  {
    MutexLock no_writes(file->writes_);
    const bool is_half_saved =
        is_being_rewritten(file) && std::ranges::any_of(view(file).names, is_open_for_writing);
    MutexLock lock(mutex_);
    if (const auto since = changed_.find(file);
        is_half_saved && since != changed_.end() && monotonic_now() < since->second + kLongestRewrite)
      return View();
    has_name = !file->names_.empty();
    descriptor = file->descriptor_.lock();
    const int fd = descriptor != nullptr ? descriptor->get() : -1;
    struct stat st{};
    const int err = has_name                ? confined::stat(locate(file->names_.front()), st)
                    : ::fstat(fd, &st) == 0 ? 0
                                            : ENOENT;
    if (err != 0 || st.st_ino != file->inode_) return errno_error("stat", err != 0 ? err : ENOENT);
    if (!has_name && !file->nameless_) file->nameless_ = UniqueFd(::fcntl(fd, F_DUPFD_CLOEXEC, 0));
    if (file->content_ != nullptr) former = {file->version_, file->content_};
    version.size = static_cast<std::uint64_t>(st.st_size);
    version.modified_ns = modified_ns_of(st);
    content = add_reader(file, version.size);
    written = std::exchange(file->written_, {});
    file->has_closed_writes_ = false;
    apply_locked(file, FileEvent::version_taken);
  }
  // The next commit waits for sync(), which must not have much left to write.
  const auto sync_now = [&]() -> Result<void> {
    const std::uint64_t grown = version.size - std::min(version.size, former.version.size);
    if (!has_name || std::max(grown, total_size(written.within({0, version.size}))) < kContentPieceBytes)
      return {};
    TRY_ASSIGN(const UniqueFd inode, opener_of(file)());
    return sync_data(inode.get(), "the file");
  };
  // No client has written the former bytes, so a difference is damage. It must not replace good copies.
  version.is_found = !has_valid_groups(former.version);
  if (version.is_found) former = {};
  Result<void> hashed = blocks_.hash(version, *content, former, written, version.is_found);
  if (hashed.has_value()) hashed = sync_now();
  MutexLock lock(mutex_);
  if (hashed.has_error()) {
    for (const ByteRange& range : written.all()) file->written_.add(range);
    apply_locked(file, FileEvent::must_resend);
    return hashed.error();
  }
  if (version.is_found && !file->names_.empty())
    LOG_ERROR(
        "{}: its earlier bytes have changed on this node's disk; the replicas save their copy in lost+found",
        file->names_.front());
  version.id = file->version_.id;
  version.author = version.has_same_content(former.version) ? former.version.author : node_id_.load();
  set_version_locked(file, version, content);
  for (const std::string& name : file->names_) note_unsynced_locked(name);
  View taken = view_of(file);
  taken.content = std::move(content);
  return taken;
}

void FileTable::set_version_locked(const FilePtr& file, const FileVersion& version, ContentPtr content) {
  const std::uint64_t former_id = std::exchange(file->version_, version).id;
  if (const auto it = by_id_.find(former_id); it != by_id_.end() && it->second == file) by_id_.erase(it);
  if (file->names_.empty()) return;
  CHECK(content != nullptr);
  if (std::exchange(file->stored_id_, version.id) != version.id)
    write_file_id(locate(file->names_.front()), version.id);
  // A replaced inode that still has a name must not take the id back from its successor.
  if (version.id != former_id || !by_id_.contains(version.id)) by_id_[version.id] = file;
  file->content_ = std::move(content);
}

FileTable::View FileTable::set_version(const FilePtr& file, const FileVersion& version) {
  MutexLock lock(mutex_);
  return set_known_version_locked(file, version);
}

FileTable::View FileTable::set_version_if_same_content(const FilePtr& file, const FileVersion& version) {
  MutexLock lock(mutex_);
  if (file->content_ != nullptr && !file->version_.has_same_content(version)) return view_of(file);
  return set_known_version_locked(file, version);
}

FileTable::View FileTable::set_known_version_locked(const FilePtr& file, const FileVersion& version) {
  set_version_locked(file, version,
                     file->content_ != nullptr ? file->content_ : add_reader(file, version.size));
  apply_locked(file, FileEvent::listed);
  return view_of(file);
}

// ---- Content ----

ContentPtr FileTable::stage(const std::string& path, std::uint64_t size, ByteRanges ranges,
                            ContentPtr base) const {
  return std::make_shared<Content>(size, fs_.locate(path), std::move(ranges), std::move(base), trash_);
}

ContentPtr FileTable::prefix(const ContentPtr& content, std::uint64_t size) const {
  if (content == nullptr) return std::make_shared<Content>(size, nullptr, trash_);
  CHECK(size <= content->size());
  return std::make_shared<Content>(size, confined::Path(), ByteRanges(), content, trash_);
}

Result<ContentPtr> FileTable::copy_to_temporary(const ContentPtr& content, std::uint64_t size) const {
  if (content == nullptr && size != 0) return make_error(Errc::not_found, "this node lacks the content");
  const std::string path = temporary_path();
  UniqueFd fd;
  if (const int err = confined::open_regular(fs_.locate(path), O_WRONLY | O_CREAT | O_EXCL, 0600, fd))
    return errno_error("create " + path, err);
  const ContentPtr copy = stage(path, size, {}, nullptr);  // it removes the file after an error
  if (size != 0) TRY(extend(fd.get(), 0, *content));
  return copy;
}

Result<std::optional<std::uint64_t>> FileTable::patch(const FilePtr& file, const ContentPtr& content,
                                                      const FileVersion& version) {
  CHECK(file != nullptr && content != nullptr && content->size() == version.size);
  constexpr std::optional<std::uint64_t> kNeedsInode;
  const ContentPtr base = content->base();
  const std::vector<ByteRange> ranges = content->own_ranges();
  const bool appends = content->continues(base);
  const bool differs_little = version.size >= kMinOverwrittenFileBytes &&
                              total_size(ranges) <= std::min(version.size / 2, RedoLog::kMaxBytes);
  if (base == nullptr || !(appends || differs_little)) return kNeedsInode;
  MutexLock no_writes(file->writes_);
  UniqueFd fd;
  std::string name;
  {
    MutexLock lock(mutex_);
    if (base != file->content_ || !has_bytes_of_version(*file)) return kNeedsInode;
    name = file->names_.front();
    if (confined::open_regular(locate(name), O_WRONLY, 0, fd) != 0) return kNeedsInode;
    file->was_changed_in_place_ = true;
    const Append append{file->inode_, static_cast<off_t>(base->size()), static_cast<off_t>(version.size)};
    last_append_ = appends ? append : Append();
  }
  if (appends) {
    const Result<void> appended = extend(fd.get(), base->size(), *content);
    if (appended.has_error() && ::ftruncate(fd.get(), static_cast<off_t>(base->size())) != 0)
      LOG_ERROR("cannot undo an append (errno {})", errno);
    TRY(appended);
  } else {
    std::vector<ByteRange> lost = ranges;
    lost.push_back({version.size, kEndOfFile});
    preserve(file, lost);
    if (const Result<void> written = redo_log_.overwrite(fd.get(), name, *content, ranges);
        written.has_error()) {
      // The inode may have bytes of both versions, so the next attempt must not build on it.
      MutexLock lock(mutex_);
      for (const ByteRange& range : lost) file->written_.add(range);
      add_reader(file, 0);  // the newest reader is no longer the version's
      return written.error();
    }
  }
  MutexLock lock(mutex_);
  set_version_locked(file, version, add_reader(file, version.size));
  return std::optional(appends ? base->size() : ranges.empty() ? version.size : ranges.front().begin);
}

Result<FileTable::View> FileTable::install(
    const std::string& path, const ContentPtr& content, const FileVersion& version, const Expected& expected,
    FunctionRef<Result<void>(const confined::Path&, FunctionRef<int()>)> prepare) {
  ContentPtr staged = content;
  if (content == nullptr || !content->whole_file()) {
    TRY_ASSIGN(staged, copy_to_temporary(content, version.size));
  }
  const std::optional<confined::Path> source = staged->whole_file();  // only this thread installs it
  CHECK(source.has_value() && staged->size() == version.size);
  struct stat st{};
  if (const int err = confined::stat(*source, st)) return errno_error("stat", err);
  write_file_id(*source, version.id);
  View installed;
  TRY(prepare(*source, [&] {
    MutexLock lock(mutex_);
    const auto present = by_name_.find(path);
    const FilePtr& former = expected.file;
    if (former != nullptr && (present == by_name_.end() || present->second != former)) return ESTALE;
    if (expected.base_tag != 0 &&
        (former->version_.base_tag() != expected.base_tag || !has_bytes_of_version(*former)))
      return ESTALE;
    const auto file = std::make_shared<TrackedFile>(st.st_ino, trash_);
    const auto rename = [&] { return confined::rename(*source, locate(path)); };
    if (const int err = take_name(path, [&] { return staged->move_into_tree(rename, opener_of(file)); }))
      return err;
    file->readers_.push_back(staged);
    file->stored_id_ = file->version_.id = version.id;
    add_name(file, path);
    by_id_[version.id] = file;
    set_version_locked(file, version, staged);
    installed = view_of(file);
    return 0;
  }));
  CHECK(installed.file != nullptr);  // `prepare` has renamed it
  return installed;
}

bool FileTable::was_changed_in_place(const std::string& path) const {
  MutexLock lock(mutex_);
  const auto it = by_name_.find(path);
  return it != by_name_.end() && it->second->was_changed_in_place_;
}

void FileTable::hide_append(struct stat& st) const {
  MutexLock lock(mutex_);
  if (st.st_ino == last_append_.inode && st.st_size > last_append_.from && st.st_size < last_append_.to)
    st.st_size = last_append_.from;
}

// ---- Durability ----

void FileTable::note_unsynced(const std::string& path) {
  MutexLock lock(mutex_);
  note_unsynced_locked(path);
}

void FileTable::note_unsynced_locked(const std::string& path) {
  unsynced_[unsynced_.size() < kMaxSeparateSyncs ? path : ""] = ++unsynced_serial_;
}

// A path stays in unsynced_ until its sync has succeeded, so a rename or a failure cannot drop it.
Result<void> FileTable::sync() {
  MutexLock syncing(sync_mutex_);
  std::map<std::string, std::uint64_t> taken;
  if (MutexLock lock(mutex_); (taken = unsynced_).empty()) return {};
  const auto has_moved = [&] {
    MutexLock lock(mutex_);
    std::size_t present = 0;
    for (const auto& [path, serial] : taken) present += unsynced_.count(path);
    return present != taken.size();
  };
  if (!taken.contains("")) {
    std::set<std::string> paths;
    for (const auto& [path, serial] : taken)
      paths.insert({data_dir_ + "/fs/" + path, parent_directory(data_dir_ + "/fs/" + path)});
    TRY(sync_paths(fs_, {paths.begin(), paths.end()}, data_dir_));
  }
  if (taken.contains("") || has_moved()) TRY(fs_.sync_everything(data_dir_));
  MutexLock lock(mutex_);
  for (const auto& [path, serial] : taken)
    if (const auto it = unsynced_.find(path); it != unsynced_.end() && it->second == serial)
      unsynced_.erase(it);
  return {};
}

// ---- Problems ----

void FileTable::report(const std::string& path, Problem problem) {
  MutexLock lock(mutex_);
  Problem& known = problems_[path];
  if (known.message != problem.message) LOG_ERROR("{}: {}", path, problem.message);
  known = {std::move(problem.message), problem.is_lacking || known.is_lacking};
}

void FileTable::clear_problem(const std::string& path) {
  MutexLock lock(mutex_);
  problems_.erase(path);
}

std::map<std::string, FileTable::Problem> FileTable::problems() const {
  MutexLock lock(mutex_);
  return problems_;
}

bool FileTable::lacks_files() const {
  MutexLock lock(mutex_);
  return std::ranges::any_of(problems_, [](const auto& problem) { return problem.second.is_lacking; });
}

void FileTable::report_refusal(const View& file) {
  constexpr auto kReportTime = std::chrono::minutes(10);
  constexpr std::size_t kMaxNames = 100;
  const std::vector<std::string> names = file.names.empty() ? find(file.version.id).names : file.names;
  MutexLock lock(mutex_);
  std::erase_if(refusals_, [now = monotonic_now()](const auto& one) { return one.second <= now; });
  if (names.empty() || (refusals_.size() >= kMaxNames && !refusals_.contains(names.front()))) return;
  if (refusals_.insert_or_assign(names.front(), deadline_in(kReportTime)).second)
    LOG_WARN("{}: refused to modify or lock it; {}", names.front(), kRefusalRemedy);
}

std::set<std::string> FileTable::recently_refused() const {
  MutexLock lock(mutex_);
  std::set<std::string> names;
  for (const auto& [name, until] : refusals_)
    if (until > monotonic_now()) names.insert(name);
  return names;
}

}  // namespace sluice::storage
