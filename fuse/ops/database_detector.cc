#include "fuse/ops/database_detector.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>

#include "base/os.h"
#include "fuse/ops/hard_links.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::fuse {
namespace {

/// Empty if `path` is no regular file, or cannot be read.
Bytes head_of_file(const BackingTree& tree, const std::string& path) {
  Bytes head(sqlite::kHeadSize);
  std::size_t done = 0;
  UniqueFd fd;
  if (confined::open_regular(tree.locate(path), O_RDONLY, 0, fd) == 0) read_all(fd.get(), 0, head, done);
  head.resize(done);
  return head;
}

bool may_be_database(ByteView head, std::uint64_t size) {
  return sqlite::looks_like_database(head) || sqlite::may_be_encrypted_database(head, size);
}

}  // namespace

bool DatabaseDetector::is_local(const std::string& path) const {
  return p_.store != nullptr && storage::is_local(*p_.store, path);
}

bool DatabaseDetector::is_database(const std::string& path) const {
  if (p_.store == nullptr) return fits_in_pages(path);
  if (!p_.tree.has_bytes(path) || !storage::is_database_file(*p_.store, path)) return false;
  // An ordinary file can replace a database, whose deletion is logged a moment later.
  return p_.store->files().find(path).version.size == 0 || fits_in_pages(path);
}

bool DatabaseDetector::fits_in_pages(const std::string& path) const {
  return p_.store != nullptr ? storage::fits_in_pages(*p_.store, path)
                             : sqlite::looks_like_database(head_of_file(p_.tree, path));
}

bool DatabaseDetector::is_side_file(const std::string& path, const std::string& base) const {
  if (is_local(path) || !p_.tree.is_regular(base)) return false;
  if (const auto node = p_.nodes.node_at(base); node && node->kind == FileKind::database) return true;
  return p_.store != nullptr ? !storage::is_ordinary_name(*p_.store, path)
                             : all_zero(head_of_file(p_.tree, base)) || is_database(base);
}

bool DatabaseDetector::may_be_first_page(const std::string& path, ByteView data) const {
  if (!may_be_database(data, data.size()) || is_local(path)) return false;
  if (p_.store != nullptr && p_.store->find(path) != nullptr) return true;
  MutexLock lock(mutex_);
  return sqlite_paths_.contains(std::hash<std::string>()(path));
}

void DatabaseDetector::remember_path(const std::string& path) {
  constexpr std::size_t kMaxPaths = 100'000;
  MutexLock lock(mutex_);
  if (sqlite_paths_.size() >= kMaxPaths) sqlite_paths_.clear();
  sqlite_paths_.insert(std::hash<std::string>()(path));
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
  struct stat st{};
  if (confined::stat_regular(p_.tree.locate(base.names->path), st) != 0 ||
      hard_links::has_other_name(base, st))
    return false;
  const Bytes head = head_of_file(p_.tree, base.names->path);
  if (!head.empty() && !may_be_database(head, static_cast<std::uint64_t>(st.st_size))) return false;
  remember_path(base.names->path);
  return true;
}

}  // namespace sluice::fuse
