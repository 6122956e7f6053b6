#include "server/forwarding/copies.h"

#include <algorithm>
#include <array>
#include <set>
#include <thread>

#include "base/log.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/freelist.h"

namespace sluice::server {
namespace {

using fuse::FileKind;
using fuse::OpKind;

bool empties_database(const fuse::Op& op) {
  return op.file == FileKind::database && op.kind == OpKind::truncate && op.size == 0;
}

/// True if the program has written every page that the database uses. The size proves nothing, because a
/// program can set it first. SQLite itself leaves holes, at the lock page and at free pages.
bool is_whole_database(const storage::PendingFile& file) {
  std::array<std::byte, sqlite::kHeadSize> head{};
  const std::uint64_t size = value_or(file.size(), 0);
  if (file.read(0, head).has_error()) return false;
  const auto format = sqlite::describe_database(head, size, 0);
  if (format.has_error()) return false;
  const std::uint32_t pages = std::max(format->pages, format->claimed_pages);
  const std::uint64_t page_size = format->page_size;
  if (size < pages * page_size) return false;
  if (file.has_written(0, pages * page_size)) return true;

  Bytes page(page_size);
  const auto read = [&](Pgno pgno) -> Result<ByteView> {
    TRY(file.read((pgno.value() - 1) * page_size, page));
    return ByteView(page);
  };
  std::set<Pgno> unused{lock_page(format->page_size)};
  if (sqlite::visit_free_leaves("", pages, read, [&](Pgno leaf) { unused.insert(leaf); }).has_error())
    return false;
  for (std::uint32_t index = 0; index < pages; ++index)
    if (!file.has_written(index * page_size, page_size) && !unused.contains(Pgno(index + 1))) return false;
  return true;
}

}  // namespace

std::shared_ptr<storage::PendingFile> Copies::pending_file(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = copies_.find(name);
  if (it == copies_.end()) return nullptr;
  if (!it->second.is_released) return it->second.file;
  // Replication replaces an emptied file before its copy ends, and a client can use the name again at once.
  struct stat st{};
  const storage::Store& store = databases_.store();
  const bool has_name = confined::stat(confined::absolute(store.backing_path(it->first)), st) == 0 &&
                        st.st_ino == it->second.file->inode();
  return has_name ? it->second.file : nullptr;
}

bool Copies::is_ending(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = copies_.find(name);
  return it != copies_.end() && it->second.is_released;
}

bool Copies::is_copier(const fuse::Op& op) const {
  const auto file = pending_file(op.path);
  return file != nullptr && file->copier() == op.handle;
}

bool Copies::may_block(const fuse::Op& op) const {
  return empties_database(op) || (op.kind == OpKind::fsync && is_copier(op)) || opens_emptied_file(op);
}

bool Copies::opens_emptied_file(const fuse::Op& op) const {
  const auto file = op.kind == OpKind::open ? pending_file(op.path) : nullptr;
  return file != nullptr && value_or(file->size(), 1) == 0;
}

// After `: > db`, the next open can overtake the RELEASE that sends the empty file.
void Copies::await_release(std::string_view name) {
  const MonotonicTime release_is_due = deadline_in(std::chrono::milliseconds(200));
  MutexLock lock(mutex_);
  for (auto it = copies_.find(name); it != copies_.end(); it = copies_.find(name)) {
    if (it->second.is_released) {
      changed_.wait(mutex_);
    } else if (!changed_.wait_until(mutex_, release_is_due)) {
      return;
    }
  }
}

std::optional<int> Copies::run(const fuse::Op& op) {
  if (op.file != FileKind::database) return std::nullopt;
  if (op.parked && opens_emptied_file(op)) await_release(op.path);
  const auto file = pending_file(op.path);
  if (file == nullptr) return begin(op);
  if (op.kind == OpKind::fsync) return is_copier(op) ? sync(op, *file) : 0;
  if (op.kind == OpKind::write || empties_database(op)) return is_copier(op) ? store(op, *file) : EBUSY;
  return op.kind == OpKind::truncate ? std::optional(store(op, *file)) : std::nullopt;
}

std::optional<int> Copies::begin(const fuse::Op& op) {
  if (!empties_database(op) && (op.kind != OpKind::write || op.offset != 0)) return std::nullopt;
  const std::string name(op.path);
  const bool is_empty = databases_.is_empty(name);
  if (is_empty && op.kind == OpKind::truncate) return 0;
  if (op.kind == OpKind::write ? !is_empty : !databases_.is_logged(name)) return std::nullopt;
  // A client with a lock is SQLite, whose transaction a hot restart has lost.
  if (!databases_.is_serving() || storage::has_reserved_lock(databases_.store().backing_path(name)))
    return EBUSY;
  if (op.database_in_use) {
    // As on the primary, the connections fail. The kernel then repeats the open on the file's new node.
    const auto database = databases_.find_forwarding(name);
    return database != nullptr && database->disconnect().has_value() ? 0 : EBUSY;
  }
  if (op.handle == 0 || !databases_.has_replicated_directory(name)) return EROFS;
  const auto file = storage::PendingFile::open(databases_.store(), name, op.handle);
  if (file.has_error()) return EIO;
  {
    MutexLock lock(mutex_);
    if (const auto it = copies_.find(name);
        it != copies_.end() && it->second.file->inode() == (*file)->inode())
      return EBUSY;
    copies_.insert_or_assign(name, Copy{*file, {op.uid, op.gid}, is_empty});
  }
  return store(op, **file);
}

int Copies::store(const fuse::Op& op, storage::PendingFile& file) {
  const std::string name(op.path);
  const bool is_write = op.kind == OpKind::write;
  Result<void> stored;
  if (is_write && op.offset == 0 && op.data.size() >= sqlite::kMagic.size() &&
      !sqlite::looks_like_database(op.data)) {
    stored = make_error(Errc::read_only,
                        "only an unencrypted database can replace it here; copy the file on the primary");
  } else {
    stored = is_write ? file.write(op.offset, op.data) : file.truncate(op.size);
  }
  if (stored.has_value()) return 0;
  LOG_WARN("{}: {}", name, stored.error().message);
  // The kernel waits for this write with its pages locked, so released() has to invalidate them.
  MutexLock lock(mutex_);
  if (const auto it = copies_.find(name); it != copies_.end()) it->second.has_failed = true;
  return stored.error().code == Errc::no_space    ? ENOSPC
         : stored.error().code == Errc::read_only ? EROFS
                                                  : EIO;
}

// Every close(2) of a duplicate descriptor also comes here, for example a shell's before it starts the
// program.
int Copies::sync(const fuse::Op& op, const storage::PendingFile& file) {
  const bool may_be_done = op.closes || file.has_written(0, value_or(file.size(), 0));
  if (may_be_done && is_whole_database(file)) return finish(std::string(op.path));
  if (has_failed(op.path)) return EIO;
  if (!op.closes || value_or(file.size(), 1) == 0) return 0;
  LOG_WARN("{}: a program has closed its copy before writing every page; if it skips zeros, turn that off",
           op.path);
  return EIO;
}

bool Copies::has_failed(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = copies_.find(name);
  return it == copies_.end() || it->second.has_failed;
}

void Copies::released(std::uint64_t handle, const std::function<ThreadPool&()>& pool) {
  MutexLock lock(mutex_);
  const auto copy = std::ranges::find_if(
      copies_, [handle](const auto& entry) { return entry.second.file->copier() == handle; });
  if (copy == copies_.end()) return;
  const bool is_posted = pool().post([this, name = copy->first, file = copy->second.file] {
    // A program that has only emptied the file cannot learn of an error any more.
    if (file == pending_file(name) && value_or(file->size(), 1) == 0) (void)finish(name);
    discard(name, file);
    MutexLock ending(mutex_);
    --releases_;
    changed_.notify_all();
  });
  if (is_posted) ++releases_;
  copy->second.is_released = is_posted;
  changed_.notify_all();
}

void Copies::await_releases() {
  MutexLock lock(mutex_);
  while (releases_ != 0) changed_.wait(mutex_);
}

int Copies::finish(const std::string& name) {
  Copy copy;
  {
    MutexLock lock(mutex_);
    const auto it = copies_.find(name);
    if (it == copies_.end() || it->second.has_failed) return EIO;
    copy = it->second;
  }
  // A WAL or journal that was copied first is a local file. Replication would overwrite it.
  if (!databases_.is_logged(name) &&
      (!databases_.is_empty(name + "-wal") || databases_.has_journal_content(name))) {
    LOG_WARN("{}: a replica cannot forward a copy with its WAL or journal; copy both on the primary", name);
    discard(name, copy.file);
    return EROFS;
  }
  Result<void> sent = await_token(name);
  if (sent.has_value()) {
    sent = send(name, copy);
    tokens_.abandon(name);  // the primary has released its locks for the copy
    tokens_.end_transaction(name);
  }
  // With a WAL, the file alone has the copy only after a backfill.
  if (const auto database = databases_.find_forwarding(name); database != nullptr && sent.has_value())
    database->backfill();
  discard(name, copy.file);
  if (sent.has_value()) return 0;
  if (sent.error().code == Errc::exists) return EEXIST;
  LOG_WARN("{}: a forwarded copy failed, and may or may not take effect: {}", name, sent.error().message);
  return EIO;
}

// The program has no busy handler that would try again.
Result<void> Copies::await_token(const std::string& name) {
  const MonotonicTime writers_deadline = deadline_in(std::chrono::seconds(30));
  for (MonotonicTime primary_deadline = deadline_in(write_wait_);;) {
    const Result<Epoch> begun = tokens_.begin_transaction(name);
    if (begun.has_value()) return {};
    const Errc why = begun.error().code;
    if (why == Errc::busy) primary_deadline = deadline_in(write_wait_);
    const bool is_late = monotonic_now() >= (why == Errc::busy ? writers_deadline : primary_deadline);
    if (why == Errc::read_only || is_late || pending_file(name) == nullptr) return begun.error();
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
}

Result<void> Copies::send(const std::string& name, const Copy& copy) {
  // The program may rely on O_EXCL. With the token, this node has the other nodes' creations.
  if (copy.is_new && databases_.is_logged(name))
    return make_error(Errc::exists, "another node has created the database meanwhile");
  TRY_ASSIGN(storage::NewDatabase attributes, copy.file->attributes());
  attributes.copier = copy.copier;
  storage::CommitImage image(databases_.store(), name);
  TRY(copy.file->copy_to(image));
  TRY_ASSIGN(const Pos pos, tokens_.commit(name, image, attributes));
  return tokens_.await(name, image.size(), [&] {
    const auto database = databases_.find(name);
    return database != nullptr && database->applied().txid >= pos.txid;
  });
}

// Readers stay out until the kernel has dropped the pages of the copy.
void Copies::discard(const std::string& name, const std::shared_ptr<storage::PendingFile>& file) {
  if (file == pending_file(name)) {
    file->clear();
    databases_.access()->invalidate(name, 0, 0);
  }
  MutexLock lock(mutex_);
  if (const auto it = copies_.find(name); it != copies_.end() && it->second.file == file) copies_.erase(it);
  changed_.notify_all();
}

void Copies::cancel_all() {
  std::map<std::string, Copy, std::less<>> cancelled;
  {
    MutexLock lock(mutex_);
    for (auto& [name, copy] : copies_) copy.has_failed = true;
    cancelled = copies_;
  }
  for (const auto& [name, copy] : cancelled) discard(name, copy.file);
}

}  // namespace sluice::server
