#include "fuse/ops/database_detector.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>

#include "base/os.h"
#include "fuse/ops/hard_links.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/wal_format.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::fuse {
namespace {

Bytes head_of_file(int fd) {
  Bytes head(sqlite::kHeadSize);
  std::size_t done = 0;
  head.resize(read_all(fd, 0, head, done) == 0 ? done : 0);
  return head;
}

// A file with hard links stays ordinary; see hard_links.h.
bool may_be_encrypted(int fd, ByteView head) {
  struct stat st{};
  return ::fstat(fd, &st) == 0 && st.st_nlink <= 1 &&
         sqlite::may_be_encrypted_database(head, static_cast<std::uint64_t>(st.st_size));
}

UniqueFd open_if_regular(const BackingTree& tree, const std::string& path) {
  UniqueFd fd;
  (void)confined::open_regular(tree.locate(path), O_RDONLY, 0, fd);
  return fd;
}

}  // namespace

Observer::History DatabaseDetector::history(const std::string& path) const {
  return ObserverSwitch::Use(p_.observers)->history(path);
}

bool DatabaseDetector::has_wal(const std::string& path) const {
  const UniqueFd wal = open_if_regular(p_.tree, path + "-wal");
  if (!wal) return false;
  const Bytes head = head_of_file(wal.get());
  return head.size() >= sqlite::kWalHeaderSize && sqlite::parse_wal_header(head).has_value();
}

bool DatabaseDetector::is_local(const std::string& path) const {
  return p_.store != nullptr && storage::is_local(*p_.store, path);
}

bool DatabaseDetector::is_database(const std::string& path, int fd) const {
  if (is_local(path)) return false;
  const Bytes head = head_of_file(fd);
  if (head.empty()) return false;
  if (sqlite::looks_like_database(head)) return true;
  const Observer::History known = history(path);
  // An ordinary file can replace a database, whose deletion is logged a moment later.
  if (known == Observer::History::replicated)
    return p_.store == nullptr || p_.store->files().find(path).version.size == 0 ||
           may_be_encrypted(fd, head);
  return may_be_encrypted(fd, head) && (known == Observer::History::former || has_wal(path));
}

// The kernel may still cache the absence of a former database's journal and WAL, so note_lookup() is not
// called.
bool DatabaseDetector::begins_database(const std::string& path, ByteView data) const {
  if (is_local(path)) return false;
  if (sqlite::looks_like_database(data)) return true;
  if (!sqlite::may_be_encrypted_database(data, data.size())) return false;
  if (history(path) != Observer::History::none) return true;
  MutexLock lock(mutex_);
  return sqlite_paths_.contains(std::hash<std::string>()(path));
}

void DatabaseDetector::remember_path(const std::string& path) {
  constexpr std::size_t kMaxPaths = 100'000;
  MutexLock lock(mutex_);
  if (sqlite_paths_.size() >= kMaxPaths) sqlite_paths_.clear();
  sqlite_paths_.insert(std::hash<std::string>()(path));
}

bool DatabaseDetector::is_named_like_database(const std::string& path) const {
  if (!sqlite::has_database_extension(path)) return false;
  const UniqueFd file = open_if_regular(p_.tree, path);
  return file && may_be_encrypted(file.get(), head_of_file(file.get()));
}

bool DatabaseDetector::can_have_side_files(const std::string& path) const {
  const auto node = p_.nodes.node_at(path);
  if (node && node->kind == FileKind::database) return true;
  const UniqueFd file = open_if_regular(p_.tree, path);
  return file && (all_zero(head_of_file(file.get())) || is_database(path, file.get()));
}

// In every journal mode, SQLite begins a transaction by looking for X-journal and then for X-wal
// (sqlite3PagerSharedLock()). It has X open for reading at that time.
bool DatabaseDetector::note_lookup(const NodeView& base, FileKind side) {
  constexpr std::size_t kMaxNodes = 4096;
  if (base.kind == FileKind::database && side == FileKind::journal) remember_path(base.names->path);
  if (base.kind != FileKind::plain) return false;
  {
    MutexLock lock(mutex_);
    if (side == FileKind::journal && base.opens != 0) {
      if (journal_looked_up_.size() >= kMaxNodes) journal_looked_up_.clear();
      journal_looked_up_.insert(base.id.value());
    }
    if (side != FileKind::wal || journal_looked_up_.erase(base.id.value()) == 0) return false;
  }
  const auto reads_base = [](const OpenFile& one) { return !one.write_only; };
  const auto handles = p_.handles.of_node(base.id);
  if (std::ranges::none_of(handles, reads_base)) return false;
  const UniqueFd file = open_if_regular(p_.tree, base.names->path);
  if (!file || hard_links::has_other_name(base, file.get())) return false;
  const Bytes head = head_of_file(file.get());
  if (!head.empty() && !may_be_encrypted(file.get(), head)) return false;
  remember_path(base.names->path);
  return true;
}

}  // namespace sluice::fuse
