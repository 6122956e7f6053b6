#include "storage/tree/content/file_table.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>

#include "base/check.h"
#include "base/log.h"
#include "base/parallel.h"
#include "storage/types/ids.h"

namespace sluice::storage {
namespace {

using FileState = TrackedFile::State;

constexpr std::int64_t kNanosecondsPerSecond = 1'000'000'000;
/// Above this many paths, one sync of the file system is cheaper, although it waits for unrelated writes.
constexpr std::size_t kMaxSeparateSyncs = 128;
/// Below this size, hashing a file again costs less than keeping the state.
constexpr std::uint64_t kMinKeptHashBytes = 64u << 10;

std::shared_ptr<Hasher> worth_keeping(const Hasher& hasher) {
  return hasher.size() >= kMinKeptHashBytes ? std::make_shared<Hasher>(hasher) : nullptr;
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
    if (err == ENOENT || err == ENOTDIR || err == ELOOP) return {};
    if (err != 0) return errno_error("open " + paths[i], err);
    return ::fsync(file.get()) == 0 ? Result<void>() : errno_error("fsync " + paths[i], errno);
  };
  if (paths.size() > 3) return for_each_in_parallel(paths.size(), sync_one);
  for (std::size_t i = 0; i < paths.size(); ++i) TRY(sync_one(i));
  return {};
}

// Removing a large file takes long, and the last reference can end on any thread.
Content::~Content() {
  if (!kept_.relative.empty()) trash_->post([path = kept_] { (void)confined::unlink(path); });
}

FileTable::FileTable(FileSystem& fs, std::string data_dir) : fs_(fs), data_dir_(std::move(data_dir)) {}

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

FileTable::View FileTable::view_of(const FilePtr& file) {
  return {file,           file->state_,       file->names_,         file->version_,
          file->content_, file->closed_size_, file->versions_taken_};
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
  auto file = std::make_shared<TrackedFile>(inode);
  file->version_.id = random_u64();
  add_name(file, path);
  return file;
}

void FileTable::adopt(const std::string& path, ino_t inode, const FileVersion& version) {
  const auto file = std::make_shared<TrackedFile>(inode);
  {
    MutexLock lock(mutex_);
    file->version_.id = version.id;
    file->may_have_grown_ = true;
    add_name(file, path);
  }
  set_version(file, version);
}

FilePtr FileTable::track_inherited(ino_t inode, std::uint64_t id, bool may_have_name) {
  MutexLock lock(mutex_);
  if (may_have_name)
    for (const auto& [name, file] : by_name_)
      if (file->inode_ == inode) return file;
  auto file = std::make_shared<TrackedFile>(inode);
  file->version_ = {.id = id, .generation = random_u64()};
  return file;
}

void FileTable::restore_id(const FilePtr& file, std::uint64_t id) {
  MutexLock lock(mutex_);
  if (file->state_ != FileState::found || by_id_.contains(id)) return;
  FileVersion version = file->version_;
  version.id = id;
  set_version_locked(file, version, file->content_);
}

void FileTable::forget(const std::string& path) {
  MutexLock lock(mutex_);
  const auto it = by_name_.find(path);
  if (it != by_name_.end() && it->second->names_.size() == 1 && it->second->state_ != FileState::discarded)
    set_state_locked(it->second, FileState::unchanged);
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
  const ContentPtr content = is_last && it->second->frozen_size_ != 0 ? it->second->frozen_.lock() : nullptr;
  const confined::Path kept = content != nullptr ? fs_.locate(temporary_path()) : confined::Path();
  const bool is_kept = content != nullptr && confined::link(locate(path), kept) == 0;
  if (const int err = perform(); err != 0) {
    if (is_kept) (void)confined::unlink(kept);
    return err;
  }
  if (is_kept) content->kept_ = kept;
  drop_name(path);
  return 0;
}

int FileTable::remove(const std::string& path, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  return take_name(path, perform);
}

int FileTable::rename(const std::string& from, const std::string& to, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  std::vector<std::pair<std::string, FilePtr>> moved(by_name_.lower_bound(from + '/'),
                                                     by_name_.lower_bound(from + '0'));  // '/' + 1
  if (const auto source = by_name_.find(from); source != by_name_.end()) {
    const auto target = by_name_.find(to);
    if (target != by_name_.end() && target->second == source->second) return perform();  // changes nothing
    moved.emplace_back(*source);
  }
  if (const int err = take_name(to, perform); err != 0) return err;
  for (const auto& [name, file] : moved) {
    const std::string new_name = to + name.substr(from.size());
    add_name(file, new_name);
    drop_name(name);
    if (std::exchange(file->version_.is_open, false) || unsynced_.erase(name) != 0)
      note_unsynced_locked(new_name);
  }
  return 0;
}

int FileTable::link(const std::string& from, const std::string& to, FunctionRef<int()> perform) {
  MutexLock lock(mutex_);
  const auto source = by_name_.find(from);
  const FilePtr file = source != by_name_.end() ? source->second : nullptr;
  if (const int err = take_name(to, perform); err != 0 || file == nullptr) return err;
  add_name(file, to);
  file->version_.is_open = false;
  if (unsynced_.contains(from)) note_unsynced_locked(to);
  return 0;
}

// ---- Writes and versions ----

void FileTable::set_state(const FilePtr& file, FileState state) {
  MutexLock lock(mutex_);
  // A client may have written since the caller took the version.
  if (state != FileState::publishing || file->state_ != FileState::changed) set_state_locked(file, state);
}

void FileTable::set_state_locked(const FilePtr& file, FileState state) {
  if (file->state_ == FileState::discarded || std::exchange(file->state_, state) == state) return;
  if (state != FileState::changed) {
    changed_.erase(file);
  } else if (changed_.emplace(file, monotonic_now()).second && changed_.size() == 1 && listener_) {
    listener_();
  }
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

int FileTable::write(const FilePtr& file, std::uint64_t offset, FunctionRef<int()> perform) {
  CHECK(file != nullptr);
  for (;; thaw(file)) {
    const std::shared_lock writing(file->writes_);
    {
      MutexLock lock(mutex_);
      if (file->state_ == FileState::discarded) return EIO;
      if (offset < file->frozen_size_) continue;
      if (last_append_.inode == file->inode_) last_append_ = {};
      set_state_locked(file, FileState::changed);
    }
    return perform();
  }
}

// Gives the file's versions a copy of their own. If the copy fails, they are lost until the file is published
// again: truncating a file must work on a full disk.
void FileTable::thaw(const FilePtr& file) {
  const std::unique_lock no_writes(file->writes_);
  ContentPtr content;
  std::uint64_t size = 0;
  {
    MutexLock lock(mutex_);
    content = file->frozen_.lock();
    size = file->frozen_size_;
  }
  const Result<std::string> copied =
      content != nullptr && size != 0 ? copy_to_temporary(content, size, false) : std::string();
  if (copied.has_error())
    LOG_WARN("a file is being overwritten, and other nodes have to wait for its next version: {}",
             copied.error().message);
  MutexLock lock(mutex_);
  file->frozen_.reset();
  file->frozen_size_ = file->closed_size_ = 0;
  if (content == nullptr) return;
  if (!content->kept_.relative.empty()) (void)confined::unlink(content->kept_);
  content->kept_ = copied.has_value() && !copied->empty() ? fs_.locate(*copied) : confined::Path();
  content->file_.reset();
}

Result<FileTable::View> FileTable::take_version(const FilePtr& file, bool is_open, int fd) {
  FileVersion former;
  FileVersion version;
  ContentPtr content;
  bool syncs_now = false;
  {
    const std::unique_lock no_writes(file->writes_);
    MutexLock lock(mutex_);
    struct stat st{};
    const int err = !file->names_.empty()   ? confined::stat(locate(file->names_.front()), st)
                    : ::fstat(fd, &st) == 0 ? 0
                                            : ENOENT;
    if (err != 0 || st.st_ino != file->inode_) return errno_error("stat", err != 0 ? err : ENOENT);
    content = file->frozen_.lock();
    version = former = file->version_;
    if (content == nullptr || (content != file->content_ && !file->names_.empty()) || file->frozen_size_ == 0)
      version.generation = random_u64();
    if (content == nullptr) content = std::make_shared<Content>(trash_);
    content->file_ = file;
    if (file->names_.empty() && content->kept_.relative.empty())
      content->nameless_ = UniqueFd(::fcntl(fd, F_DUPFD_CLOEXEC, 0));
    file->frozen_ = content;
    file->frozen_size_ = version.size = static_cast<std::uint64_t>(st.st_size);
    version.modified_ns = modified_ns_of(st);
    version.is_open = is_open;
    version.is_found = false;
    // The next commit waits for sync(), which must not have much to write for a file that it does not need.
    syncs_now = !file->names_.empty() && version.size != 0 &&
                (is_open || version.size - file->closed_size_ >= kContentPieceBytes);
    ++file->versions_taken_;
    set_state_locked(file, FileState::publishing);
  }
  // No client has overwritten the former bytes, so a difference is damage. It must not replace good copies.
  if (version.generation == former.generation && former.size <= version.size) {
    const Result<Hasher> beginning = hash(content, former.size);
    version.is_found = beginning.has_value() && beginning->digest() != former.digest;
    if (version.is_found) version.generation = random_u64();
  }
  const Result<void> synced = syncs_now ? sync_content(*content) : Result<void>();
  const Result<Hasher> hasher = synced.has_value() ? hash(content, version.size) : synced.error();
  MutexLock lock(mutex_);
  if (version.is_found && !file->names_.empty())
    LOG_ERROR(
        "{}: its earlier bytes have changed on this node's disk; the replicas save their copy in lost+found",
        file->names_.front());
  if (hasher.has_error()) {
    set_state_locked(file, FileState::changed);
    return hasher.error();
  }
  version.digest = hasher->digest();
  CHECK(hasher->size() == version.size);
  version.id = file->version_.id;
  set_version_locked(file, version, content);
  if (!is_open)
    for (const std::string& name : file->names_) note_unsynced_locked(name);
  View taken = view_of(file);
  taken.content = std::move(content);
  return taken;
}

void FileTable::finish_publication(const View& taken) {
  MutexLock lock(mutex_);
  const FilePtr& file = taken.file;
  if (file != nullptr && file->state_ == FileState::publishing &&
      file->versions_taken_ == taken.versions_taken)
    set_state_locked(file, FileState::unchanged);
}

void FileTable::set_version_locked(const FilePtr& file, const FileVersion& version, ContentPtr content) {
  const std::uint64_t former_id = std::exchange(file->version_, version).id;
  if (const auto it = by_id_.find(former_id); it != by_id_.end() && it->second == file) by_id_.erase(it);
  if (!version.is_open && file->frozen_.lock() == content) file->closed_size_ = version.size;
  if (file->names_.empty()) return;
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
  ContentPtr content = file->content_;
  if (content == nullptr) {
    content = std::make_shared<Content>(trash_);
    content->file_ = file;
    file->frozen_ = content;
    file->frozen_size_ = version.size;
  }
  set_version_locked(file, version, std::move(content));
  if (file->state_ == FileState::found) set_state_locked(file, FileState::unchanged);
  return view_of(file);
}

// ---- Content ----

Result<UniqueFd> FileTable::open(const Content& content) const {
  const bool is_kept = !content.kept_.relative.empty();
  const bool has_name = content.file_ != nullptr && !content.file_->names_.empty();
  if (!is_kept && !has_name && content.nameless_ && content.file_ != nullptr)
    return UniqueFd(::fcntl(content.nameless_.get(), F_DUPFD_CLOEXEC, 0));
  if (!is_kept && !has_name)
    return make_error(Errc::not_found, "this version has been overwritten or removed");
  UniqueFd fd;
  const int err = confined::open_regular(is_kept ? content.kept_ : locate(content.file_->names_.front()),
                                         O_RDONLY, 0, fd);
  if (err != 0) return errno_error("open", err);
  return fd;
}

// thaw() moves the content before the file is overwritten. A read is therefore valid if the content has not
// moved by its end.
Result<void> FileTable::read(const ContentPtr& content, std::uint64_t offset, ByteSpan out) const {
  if (content == nullptr) return make_error(Errc::not_found, "this node lacks the content");
  while (!out.empty()) {
    UniqueFd fd;
    FilePtr file;
    ContentPtr base;
    std::uint64_t base_size = 0;
    {
      MutexLock lock(mutex_);
      file = content->file_;
      base_size = content->base_size_;
      if (offset < base_size) {
        base = content->base_;
      } else {
        TRY_ASSIGN(fd, open(*content));
      }
    }
    if (base != nullptr) {
      const std::size_t length = std::min<std::uint64_t>(out.size(), base_size - offset);
      TRY(read(base, offset, out.first(length)));
      out = out.subspan(length);
      offset += length;
      continue;
    }
    const Result<void> filled = read_full(fd.get(), offset, out, "the file");
    MutexLock lock(mutex_);
    if (content->file_ == file) return filled;
  }
  return {};
}

Result<void> FileTable::read_pieces(const ContentPtr& content, std::uint64_t offset, std::uint64_t end,
                                    FunctionRef<Result<void>(ByteView)> visit) const {
  for (Bytes piece; offset < end; offset += piece.size()) {
    piece.resize(std::min<std::uint64_t>(kContentPieceBytes, end - offset));
    TRY(read(content, offset, piece));
    TRY(visit(piece));
  }
  return {};
}

Result<Hasher> FileTable::hash(const ContentPtr& content, std::uint64_t size) {
  CHECK(content != nullptr);
  std::shared_ptr<Hasher> known;
  {
    MutexLock lock(mutex_);
    known = content->hasher_;
  }
  Hasher hasher = known != nullptr && known->size() <= size ? *known : Hasher();
  TRY(read_pieces(content, hasher.size(), size, [&hasher](ByteView piece) -> Result<void> {
    hasher.update(piece);
    return {};
  }));
  MutexLock lock(mutex_);
  if (content->hasher_ == nullptr || content->hasher_->size() < size)
    content->hasher_ = worth_keeping(hasher);
  return hasher;
}

Result<void> FileTable::copy(const ContentPtr& content, std::uint64_t offset, std::uint64_t end,
                             int fd) const {
  return read_pieces(content, offset, end, [&](ByteView piece) {
    return write_full(fd, std::exchange(offset, offset + piece.size()), piece, "the copy");
  });
}

Result<std::string> FileTable::copy_to_temporary(const ContentPtr& content, std::uint64_t size,
                                                 bool is_durable) const {
  const std::string path = temporary_path();
  UniqueFd fd;
  if (const int err = confined::open_regular(fs_.locate(path), O_WRONLY | O_CREAT | O_EXCL, 0600, fd))
    return errno_error("create " + path, err);
  Result<void> copied = copy(content, 0, size, fd.get());
  if (copied.has_value() && is_durable && size != 0) copied = sync_data(fd.get(), path);
  if (copied.has_value()) return path;
  (void)fs_.unlink(path);
  return copied.error();
}

ContentPtr FileTable::stage(const std::string& path, const Hasher& hasher, ContentPtr base,
                            std::uint64_t base_size) const {
  auto content = std::make_shared<Content>(trash_);
  content->kept_ = fs_.locate(path);
  content->is_staged_ = true;
  content->base_size_ = base != nullptr ? base_size : 0;
  content->base_ = std::move(base);
  content->hasher_ = worth_keeping(hasher);
  return content;
}

bool FileTable::continues(const ContentPtr& content, const ContentPtr& base) const {
  MutexLock lock(mutex_);
  return content != nullptr && base != nullptr && content->base_ == base;
}

Result<bool> FileTable::append(const FilePtr& file, const ContentPtr& content, const FileVersion& version) {
  CHECK(file != nullptr && content != nullptr);
  const std::unique_lock no_writes(file->writes_);
  UniqueFd fd;
  ContentPtr base;
  std::uint64_t from = 0;
  {
    MutexLock lock(mutex_);
    base = content->base_;
    from = content->base_size_;
    if (base == nullptr || base != file->content_ || base->file_ != file || from != file->version_.size ||
        from != file->frozen_size_ || file->state_ == FileState::changed ||
        confined::open_regular(locate(file->names_.front()), O_WRONLY, 0, fd) != 0)
      return false;
    file->may_have_grown_ = true;
    last_append_ = {file->inode_, static_cast<off_t>(from), static_cast<off_t>(version.size)};
  }
  Result<void> appended = copy(content, from, version.size, fd.get());
  if (appended.has_value()) appended = sync_data(fd.get(), "the file");
  if (appended.has_error()) {
    if (::ftruncate(fd.get(), static_cast<off_t>(from)) != 0)
      LOG_ERROR("cannot undo an append (errno {})", errno);
    return appended.error();
  }
  MutexLock lock(mutex_);
  base->hasher_ = content->hasher_;
  file->frozen_size_ = version.size;
  set_version_locked(file, version, base);
  return true;
}

Result<FileTable::View> FileTable::install(
    const std::string& path, const ContentPtr& content, const FileVersion& version, const FilePtr& replaced,
    FunctionRef<Result<void>(const confined::Path&, FunctionRef<int()>)> prepare) {
  ContentPtr staged;
  {
    MutexLock lock(mutex_);
    if (content != nullptr && content->base_ == nullptr && content->is_staged_) staged = content;
  }
  if (staged == nullptr) {
    TRY_ASSIGN(const std::string copied, copy_to_temporary(content, version.size, true));
    staged = stage(copied, Hasher());
  }
  const confined::Path source = staged->kept_;  // only this thread installs it
  CHECK(!source.relative.empty());
  struct stat st{};
  if (const int err = confined::stat(source, st)) return errno_error("stat", err);
  View installed;
  TRY(prepare(source, [&] {
    MutexLock lock(mutex_);
    const auto present = by_name_.find(path);
    if (replaced != nullptr && (present == by_name_.end() || present->second != replaced)) return ESTALE;
    if (const int err = take_name(path, [&] { return confined::rename(source, locate(path)); })) return err;
    const auto file = std::make_shared<TrackedFile>(st.st_ino);
    staged->kept_ = {};
    staged->is_staged_ = false;
    staged->file_ = file;
    file->frozen_ = staged;
    file->frozen_size_ = version.size;
    file->version_.id = version.id;
    add_name(file, path);
    by_id_[version.id] = file;
    set_version_locked(file, version, staged);
    installed = view_of(file);
    return 0;
  }));
  CHECK(installed.file != nullptr);  // `prepare` has renamed it
  return installed;
}

bool FileTable::may_have_grown(const std::string& path) const {
  MutexLock lock(mutex_);
  const auto it = by_name_.find(path);
  return it != by_name_.end() && it->second->may_have_grown_;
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

Result<void> FileTable::sync_content(const Content& content) const {
  UniqueFd fd;
  {
    MutexLock lock(mutex_);
    TRY_ASSIGN(fd, open(content));
  }
  return sync_data(fd.get(), "the file");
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

}  // namespace sluice::storage
