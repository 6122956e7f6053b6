#include "fuse/orphans/fenced_files.h"

#include <sys/stat.h>
#include <unistd.h>

#include <array>

#include "base/log.h"
#include "storage/recovery/unlogged_commits.h"
#include "storage/wal/write_stop.h"

namespace sluice::fuse {
namespace {

ino_t inode_of(const std::string& path) {
  struct stat st{};
  return confined::stat_regular(confined::absolute(path), st) == 0 ? st.st_ino : 0;
}

// Copies the owner and mode of `model`, so that the same users can open its replacement.
void inherit_rights(int fd, const std::string& model) {
  struct stat st{};
  if (confined::stat_regular(confined::absolute(model), st) != 0) return;
  if (::fchown(fd, st.st_uid, st.st_gid) != 0) LOG_DEBUG("{}: cannot copy its owner", model);
  if (::fchmod(fd, st.st_mode & 0777) != 0) LOG_WARN("{}: cannot copy its permissions", model);
}

bool same_wal(const sqlite::WalCut& a, const sqlite::WalCut& b) {
  return a.empty == b.empty &&
         (a.empty || (a.header.salts == b.header.salts && a.header.checksum == b.header.checksum));
}

}  // namespace

FencedFiles::FencedFiles(storage::Store& store, std::string name, std::string directory, bool can_stop)
    : store_(store),
      fs_(store.fs()),
      name_(std::move(name)),
      directory_(std::move(directory)),
      path_(store.backing_path(name_)),
      can_stop_(can_stop) {}

// The -wal keeps its old name until its replacement is ready, so DATA/fs holds a complete database after a
// crash. This step comes first because an immutable file cannot be linked or moved.
Result<void> FencedFiles::stage_files() {
  TRY(fs_.make_directories(directory_));
  TRY_ASSIGN(const bool replaced, wal_replaced());
  if (!replaced && inode_of(wal()) == 0 && inode_of(path_ + "-wal") != 0) {
    if (const int err = confined::link(fs_.locate(path_ + "-wal"), fs_.locate(wal())))
      return errno_error("link " + path_ + "-wal to " + wal(), err);
  }
  if (inode_of(path_ + "-shm") != 0 && inode_of(shm()) == 0) TRY(fs_.rename(path_ + "-shm", shm()));
  TRY(fs_.sync_directory(directory_));
  TRY(fs_.sync_directory(parent_directory(directory_)));
  return fs_.sync_directory(parent_directory(path_));
}

Result<void> FencedFiles::stop_orphans() {
  if (inode_of(wal()) != 0 && can_stop_) TRY(storage::set_immutable(wal(), true));
  return boost::system::in_place_value;
}

Result<void> FencedFiles::poison() {
  if (inode_of(shm()) == 0) return boost::system::in_place_value;
  TRY_ASSIGN(const auto index, fs_.open(shm(), {.write = true}));
  TRY(storage::poison_wal_index(index->fd(), shm()));
  return {};
}

// Decides which frames are committed. A commit is acknowledged once it is published in the wal-index. An
// orphan that wrote its last frame before the -wal became immutable can publish at any later time, even after
// the index is poisoned:
//
//   orphan                                        this node
//   lock WRITE
//   write the commit frame
//                                                 -wal immutable
//                                                 WRITE is locked: the commit frame counts
//   publish, unlock, COMMIT returns
//
// The locks are therefore read first. With clients but no writer, the index is final, and complete
// transactions beyond it are failed commits (synchronous=FULL) that must stay failed. With no visible client,
// the checksum chain decides, as in SQLite's recovery.
Result<FencedFiles::Committed> FencedFiles::committed() {
  Committed result;
  const ino_t shm_inode = inode_of(shm());
  const ShmLocks locks = shm_inode != 0 ? shm_locks(shm_inode) : ShmLocks{};
  alignas(8) std::array<std::byte, sqlite::kWalIndexHeaderSize> bytes{};
  std::size_t n = 0;
  if (shm_inode != 0) {
    TRY_ASSIGN(const auto index, fs_.open(shm(), {}));
    TRY_ASSIGN(n, index->read_at(0, bytes));
  }
  sqlite::WalIndexHeader header;
  const bool valid =
      n == bytes.size() && sqlite::read_header(bytes.data(), header) != sqlite::HeaderState::invalid;
  TRY(poison());
  if (inode_of(wal()) == 0) return result;
  TRY_ASSIGN(const auto file, fs_.open(wal(), {}));
  TRY_ASSIGN(result.cut, sqlite::find_committed(*file, valid ? &header : nullptr));
  if (store_.last_role() == storage::Role::replica && valid) {
    TRY_ASSIGN(bool unlogged, storage::has_unlogged_commits(store_, name_, header));
    unlogged =
        unlogged || (locks.writing && result.cut.complete > result.cut.published);  // about to be published
    if (unlogged) TRY(storage::note_unlogged_commits(store_, name_));
  }
  const bool final_index = locks.connected && !locks.writing && result.cut.index_counts;
  result.frames = final_index ? result.cut.published : result.cut.complete;
  if (valid && header.salts == result.cut.header.salts && result.frames < header.mx_frame)
    LOG_ERROR("{}: its wal-index has {} frames, its WAL only {}", name_, header.mx_frame, result.frames);
  return result;
}

Result<bool> FencedFiles::wal_replaced() const {
  const ino_t old = inode_of(wal());
  return old != 0 && inode_of(path_ + "-wal") != old;
}

Result<void> FencedFiles::put_copy(const Committed& committed, bool over_immutable) {
  const std::string temporary = store_.tmp_dir() + "/fence-" + storage::escape_name(name_);
  {
    TRY_ASSIGN(const auto from, fs_.open(wal(), {}));
    TRY_ASSIGN(const auto to, fs_.open(temporary, {.write = true, .create = true}));
    TRY(to->truncate(0));
    inherit_rights(to->fd(), wal());
    // Write the header even without frames, so that extend_copy() can recognise an externally emptied file.
    if (!committed.cut.empty) TRY(sqlite::copy_committed(*from, committed.cut.header, committed.frames, *to));
    TRY(to->sync_data());
  }
  if (over_immutable)
    TRY(storage::set_immutable(wal(), false));  // even if !can_stop_: an earlier start may have set the flag
  Result<void> renamed = fs_.rename(temporary, path_ + "-wal");
  TRY(stop_orphans());
  TRY(renamed);
  kept_frames_ = committed.frames;
  return fs_.sync_directory(parent_directory(path_));
}

// An earlier start died after replacing the -wal. Orphans may have written while it was briefly mutable.
Result<void> FencedFiles::extend_copy(const Committed& committed) {
  const std::string path = path_ + "-wal";
  if (inode_of(path) == 0) {
    LOG_WARN("{}: ignoring its fenced WAL because the database was used in DATA/fs while no node ran", name_);
    return boost::system::in_place_value;
  }
  sqlite::WalCut copied;
  {
    TRY_ASSIGN(const auto file, fs_.open(path, {}));
    TRY_ASSIGN(copied, sqlite::find_committed(*file, nullptr));
  }
  kept_frames_ = copied.complete;
  if (copied.complete >= committed.frames || !same_wal(copied, committed.cut))
    return boost::system::in_place_value;
  return put_copy(committed, false);
}

Result<void> FencedFiles::replace() {
  TRY_ASSIGN(const bool replaced, wal_replaced());
  TRY_ASSIGN(const Committed first, committed());
  if (inode_of(wal()) == 0) return boost::system::in_place_value;
  if (replaced) return extend_copy(first);
  TRY(put_copy(first, true));
  // The old file was writable during the rename, so check it again.
  TRY_ASSIGN(const Committed second, committed());
  if (second.frames == first.frames && same_wal(first.cut, second.cut)) return boost::system::in_place_value;
  LOG_INFO("{}: a process committed while its WAL was being moved: copying it again", name_);
  return put_copy(second, false);
}

Result<void> FencedFiles::finish() {
  TRY(poison());
  TRY(write_file_atomically(fs_, directory_ + "/done", as_bytes(name_ + "\n")));
  return boost::system::in_place_value;
}

Result<bool> FencedFiles::is_done() const {
  return fs_.exists(directory_ + "/done");
}

Result<void> FencedFiles::remove() {
  if (inode_of(wal()) != 0) TRY(storage::set_immutable(wal(), false));
  TRY_ASSIGN(const auto entries, fs_.list(directory_));
  // Remove the marker last; without it the next start would resume fencing.
  for (const DirEntry& entry : entries)
    if (entry.name != "done") TRY(fs_.unlink(directory_ + "/" + entry.name));
  TRY_ASSIGN(const bool marked, is_done());
  if (marked) TRY(fs_.unlink(directory_ + "/done"));
  return fs_.remove_directory(directory_);
}

std::vector<FileIdentity> FencedFiles::identities() const {
  const std::string base = name_.substr(name_.rfind('/') + 1);
  return {{base + "-wal", inode_of(wal())}, {base + "-shm", inode_of(shm())}};
}

}  // namespace sluice::fuse
