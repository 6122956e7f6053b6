#include "cli/import_source.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <cstdlib>
#include <filesystem>

#include "storage/mount_access.h"
#include "storage/sqlite/committed_view.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::cli {
namespace {

using sqlite::CommittedView;

constexpr int kSourceLockWaitMs = 5000;

/// Returns nullptr if the file does not exist.
Result<CommittedView::FilePtr> open_source_file(const std::string& path) {
  std::error_code unknown;
  if (std::filesystem::is_other(path, unknown))
    return CommittedView::FilePtr();  // opening a FIFO would block
  auto file = real_file_system().open(path, {});
  if (file.has_value()) return CommittedView::FilePtr(std::move(*file));
  if (file.error().code == Errc::not_found) return CommittedView::FilePtr();
  return file.error();
}

// Changes when the database file is written or the WAL restarts, but not when the WAL grows.
Result<std::string> source_version(const File& database, const CommittedView::FilePtr& wal) {
  struct stat st{};
  if (::fstat(database.fd(), &st) != 0) return errno_error("stat " + database.path(), errno);
  std::array<std::byte, sqlite::kWalHeaderSize> header{};
  if (wal != nullptr) TRY(wal->read_at(0, header));
  return fmt::format("{} {}.{} ", st.st_size, st.st_mtim.tv_sec, st.st_mtim.tv_nsec) +
         std::string(as_text(header));
}

// Read lock 0 stops checkpoints, and read lock 1 stops a restart of the WAL. Returns the number of frames
// that connected clients see.
Result<std::uint32_t> lock_source_wal(const File& shm) {
  TRY(storage::ofd_lock_wait(shm.fd(), F_RDLCK, static_cast<std::uint64_t>(sqlite::ShmLock::read0), 2,
                             kSourceLockWaitMs));
  TRY_ASSIGN(const bool live,
             storage::ofd_is_locked(shm.fd(), static_cast<std::uint64_t>(sqlite::ShmLock::dms), 1));
  alignas(8) std::array<std::byte, sqlite::kWalIndexHeaderSize> bytes{};
  TRY(shm.read_at(0, bytes));
  sqlite::WalIndexHeader header;
  return live && sqlite::read_header(bytes.data(), header) != sqlite::HeaderState::invalid ? header.mx_frame
                                                                                           : 0U;
}

// Returns false if the copy may be inconsistent.
Result<bool> try_copy_source(const std::string& path, TempFile& copy) {
  TRY_ASSIGN(const CommittedView::FilePtr database, real_file_system().open(path, {}));
  TRY(storage::ofd_lock_wait(database->fd(), F_RDLCK, sqlite::kSharedFirst, sqlite::kSharedSize,
                             kSourceLockWaitMs));
  TRY_ASSIGN(const auto shm, open_source_file(path + "-shm"));
  std::uint32_t published = 0;
  if (shm != nullptr) {
    TRY_ASSIGN(published, lock_source_wal(*shm));
  }
  TRY_ASSIGN(const auto wal, open_source_file(path + "-wal"));
  TRY_ASSIGN(const std::string before, source_version(*database, wal));
  TRY_ASSIGN(const auto journal, open_source_file(path + "-journal"));
  TRY_ASSIGN(const bool reserved, storage::ofd_is_locked(database->fd(), sqlite::kReservedByte, 1));
  CommittedView::FilePtr content = database;
  if (journal != nullptr && !reserved) {
    const auto exists = [](const std::string& super) -> Result<bool> {
      return ::access(super.c_str(), F_OK) == 0;
    };
    TRY_ASSIGN(const auto view, CommittedView::through_journal(content, journal, exists));
    if (view != nullptr) content = view;
  }
  if (wal != nullptr) {
    TRY_ASSIGN(const auto view, CommittedView::through_wal(content, wal));
    if ((view != nullptr ? view->records() : 0U) < published) return false;
    if (view != nullptr) content = view;
  }
  TRY(copy.truncate(0));
  Bytes piece(std::size_t{1} << 20);
  for (std::uint64_t at = 0;;) {
    TRY_ASSIGN(const std::size_t n, content->read_at(at, piece));
    if (n == 0) break;
    TRY(copy.write_at(at, ByteView(piece).first(n)));
    at += n;
  }
  TRY_ASSIGN(const std::string after, source_version(*database, wal));
  return before == after;
}

Error with_space_remedy(Error error) {
  error.message += "; set TMPDIR to a writable directory with room for a copy of the database";
  return error;
}

}  // namespace

Result<TempFile> copy_import_source(const std::string& path) {
  constexpr int kCopyAttempts = 5;
  std::error_code failure;
  const std::string target =
      std::filesystem::canonical(path, failure).string();  // the WAL is beside a link's target
  if (failure) return errno_error("open " + path, failure.value());
  if (!std::filesystem::is_regular_file(target, failure))
    return make_error(Errc::invalid_argument, path + " is not a file");
  const char* directory = std::getenv("TMPDIR");
  if (directory == nullptr || *directory == 0)
    directory = ::access("/var/tmp", W_OK) == 0 ? "/var/tmp" : "/tmp";
  const auto resolved = canonical_path(directory);  // TempFile follows no links
  if (resolved.has_error()) return with_space_remedy(resolved.error());
  auto copy = TempFile::create(*resolved, "sluice-import-");
  if (copy.has_error()) return with_space_remedy(copy.error());
  for (int attempt = 0; attempt < kCopyAttempts; ++attempt) {
    const Result<bool> copied = try_copy_source(target, *copy);
    if (copied.has_value() && *copied) return std::move(*copy);
    if (copied.has_value()) continue;
    if (copied.error().code == Errc::busy || copied.error().code == Errc::deadline) break;
    return copied.error().code == Errc::no_space ? with_space_remedy(copied.error()) : copied.error();
  }
  return make_error(
      Errc::busy,
      path + " is locked or keeps changing; stop its application, or import a copy made with VACUUM INTO");
}

}  // namespace sluice::cli
