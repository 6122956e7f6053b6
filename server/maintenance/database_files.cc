#include "server/maintenance/database_files.h"

#include <poll.h>
#include <sqlite3.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <memory>

#include "base/owned.h"
#include "server/process/sqlite_sandbox.h"
#include "storage/snapshot/image_file.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/database_header.h"

namespace sluice::server {
namespace {

constexpr auto kCopyRemedy =
    "; to add an encrypted or checksummed database, close it and copy it into the primary's mount together "
    "with its -wal or -journal";
constexpr int kRestoreBusyMs = 10'000;

class CopySink final : public storage::SnapshotSink {
 public:
  CopySink(FileSystem& fs, std::string source, std::string path, const CopyProgress& progress)
      : fs_(fs), source_(std::move(source)), path_(std::move(path)), progress_(progress) {}
  Result<void> begin(std::uint32_t page_size, std::uint32_t pages) override {
    total_ = std::uint64_t{page_size} * pages;
    done_ = 0;
    TRY_ASSIGN(image_, storage::ImageFile::create(fs_, path_, page_size));
    image_->clone(fs_, source_);
    return {};
  }
  Result<void> page(Pgno pgno, ByteView content) override {
    done_ += content.size();
    progress_(std::min(done_, total_), total_);  // a page that changes arrives again
    return image_->write(pgno, content);
  }
  Result<void> end(const DatabaseState& end) override {
    if (!image_) return {};
    TRY(image_->flush());
    return image_->file().truncate(std::uint64_t{end.page_size} * end.commit);
  }

 private:
  FileSystem& fs_;
  const std::string source_;
  const std::string path_;
  const CopyProgress& progress_;
  std::optional<storage::ImageFile> image_;
  std::uint64_t done_ = 0;
  std::uint64_t total_ = 0;
};

using Db = Owned<sqlite3, sqlite3_close>;

Error sqlite_error(sqlite3* db, int rc, const std::string& what) {
  const std::string message = what + ": " + (db != nullptr ? sqlite3_errmsg(db) : sqlite3_errstr(rc));
  switch (rc & 0xff) {
    case SQLITE_BUSY:
    case SQLITE_LOCKED:
      return make_error(Errc::busy, message);
    case SQLITE_READONLY:
      return make_error(Errc::read_only, message);
    case SQLITE_CORRUPT:
    case SQLITE_NOTADB:
      return make_error(Errc::corrupt, message);
    case SQLITE_FULL:
      return make_error(Errc::no_space, message);
    default:
      return make_error(Errc::io, message);
  }
}

Result<Db> open_db(const std::string& name, int flags, const std::string& what) {
  sqlite3* raw = nullptr;
  const int rc = sqlite3_open_v2(name.c_str(), &raw, flags, nullptr);
  Db db(raw);
  if (rc != SQLITE_OK) return sqlite_error(raw, rc, "open " + what);
  return db;
}

// First column of every row, joined by newlines.
Result<std::string> query(sqlite3* db, const char* sql, const std::string& what) {
  sqlite3_stmt* raw = nullptr;
  int rc = sqlite3_prepare_v2(db, sql, -1, &raw, nullptr);
  const Owned<sqlite3_stmt, sqlite3_finalize> statement(raw);
  std::string out;
  while (rc == SQLITE_OK || rc == SQLITE_ROW) {
    rc = sqlite3_step(raw);
    if (rc != SQLITE_ROW) break;
    const auto* text = reinterpret_cast<const char*>(sqlite3_column_text(raw, 0));
    if (!out.empty()) out += '\n';
    if (text != nullptr) out += text;
  }
  if (rc != SQLITE_DONE) return sqlite_error(db, rc, what);
  return out;
}

// SQLite's backup API cannot change the page size of a WAL database, so leave WAL mode first.
Result<void> match_page_size(sqlite3* source, sqlite3* destination, const std::string& name) {
  TRY_ASSIGN(const std::string from, query(source, "PRAGMA page_size", "the imported file"));
  TRY_ASSIGN(const std::string to, query(destination, "PRAGMA page_size", name));
  if (from == to) return {};
  TRY_ASSIGN(const std::string mode, query(destination, "PRAGMA journal_mode", name));
  if (mode != "wal") return {};
  const auto now = query(destination, "PRAGMA journal_mode=DELETE", name + " (leaving WAL mode)");
  if (now.has_error() && now.error().code != Errc::busy) return now.error();
  if (now.has_value() && *now != "wal") return {};
  return make_error(
      Errc::busy,
      fmt::format("{0} has a page size of {1} and the imported file has {2}, and SQLite cannot change "
                  "it while connections are open; close them, or convert the file first with "
                  "'PRAGMA journal_mode=DELETE; PRAGMA page_size={1}; VACUUM'",
                  name, to, from));
}

// The worker is the only reader of this process's standard error (run_process()).
bool has_worker_ended() {
  pollfd pipe{STDERR_FILENO, 0, 0};
  return ::poll(&pipe, 1, 0) > 0 && (pipe.revents & POLLERR) != 0;
}

// SQLite's backup API rewrites page 1, but not the checksum or authentication code in its reserved bytes.
bool has_page_checksums(int fd) {
  std::array<std::byte, sqlite::kDatabaseHeaderSize> bytes{};
  if (read_full(fd, 0, bytes, "the header").has_error()) return false;
  const auto header = sqlite::parse_database_header(bytes);
  if (header.has_error()) return false;
  Bytes reserved(header->reserved_bytes);
  return read_full(fd, header->page_size - reserved.size(), reserved, "page 1").has_value() &&
         !all_zero(reserved);
}

Result<void> restore_in_transaction(const std::string& destination) {
  TRY_ASSIGN(const Db from,
             open_db(sandbox::kSourceUri, SQLITE_OPEN_READONLY | SQLITE_OPEN_URI, "the imported file"));
  TRY_ASSIGN(const Db to, open_db(sandbox::kTarget, SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE, destination));
  if (has_page_checksums(STDIN_FILENO))
    return make_error(Errc::corrupt, "the imported file has page checksums");
  sqlite3_busy_timeout(to.get(), kRestoreBusyMs);
  TRY(match_page_size(from.get(), to.get(), destination));
  sqlite3_backup* backup = sqlite3_backup_init(to.get(), "main", from.get(), "main");
  if (backup == nullptr) return sqlite_error(to.get(), sqlite3_errcode(to.get()), "restore " + destination);
  int step = sqlite3_backup_step(backup, 0);  // takes the write lock, and keeps it
  // If the worker has died during the wait, the import has reported a failure. It must not erase the commits
  // that clients have made since.
  if (step == SQLITE_OK) step = has_worker_ended() ? SQLITE_ABORT : sqlite3_backup_step(backup, -1);
  const int finish = sqlite3_backup_finish(backup);
  if (step != SQLITE_DONE)
    return sqlite_error(finish == SQLITE_OK ? nullptr : to.get(), step, "restore " + destination);
  if (finish != SQLITE_OK) return sqlite_error(to.get(), finish, "restore " + destination);
  return {};
}

}  // namespace

Result<DatabaseCopy> copy_to_temp(storage::Database& database, const storage::Store& store,
                                  std::function<bool()> cancelled, const CopyProgress& progress) {
  if (database.deleted())
    return make_error(Errc::not_found, "the database '" + database.name() + "' has no content");
  TRY_ASSIGN(TempFile file, TempFile::create(store.tmp_dir(), "copy-"));
  CopySink sink(store.fs(), store.backing_path(database.name()), file.path(), progress);
  storage::SnapshotOptions options;
  options.tmp_dir = store.tmp_dir();
  options.cancelled = std::move(cancelled);
  TRY_ASSIGN(const DatabaseState end, storage::copy_database(database, options, sink));
  return DatabaseCopy{std::move(file), end};
}

Result<DatabaseCopy> copy_complete(storage::Database& database, storage::Store& store,
                                   std::function<bool()> cancelled, const CopyProgress& progress) {
  const std::string& name = database.name();
  // Writes without a journal need no check here, because the copy waits until they are captured.
  using Cause = storage::Unreplicated::Cause;
  const storage::Unreplicated& reports = store.unreplicated();
  if (reports.has(name, Cause::format) || reports.has(name, Cause::incomplete))
    return make_error(Errc::unsupported, name + " is not replicated: " + reports.reason(name));
  Result<DatabaseCopy> copy = copy_to_temp(database, store, std::move(cancelled), progress);
  if (copy.has_error()) return copy;
  // Only the primary lists truncated databases in unreplicated(), so compare the copy's size with its header.
  std::array<std::byte, sqlite::kHeadSize> head{};
  TRY(copy->file.read_at(0, head));
  const auto format = sqlite::describe_database(head, head.size(), copy->end.page_size);
  if (format.has_error() || format->claimed_pages <= copy->end.commit) return copy;
  return make_error(Errc::corrupt,
                    fmt::format("{} is truncated: it has {} of the {} pages that its header claims; restore "
                                "or replace it. To save the pages that exist, copy the file with cp",
                                name, copy->end.commit, format->claimed_pages));
}

Result<std::string> integrity_check() {
  sandbox::enter_for_reading();
  TRY_ASSIGN(const Db db,
             open_db(sandbox::kSourceUri, SQLITE_OPEN_READONLY | SQLITE_OPEN_URI, "the database"));
  return query(db.get(), "PRAGMA integrity_check(20)", "integrity_check");
}

Result<std::string> quick_check() {
  sandbox::enter_for_reading();
  TRY_ASSIGN(const Db db,
             open_db(sandbox::kSourceUri, SQLITE_OPEN_READONLY | SQLITE_OPEN_URI, "the database"));
  // The check compares no keys, so any function can stand in for an application's collation.
  sqlite3_collation_needed(db.get(), nullptr, [](void*, sqlite3* needing, int, const char* name) {
    sqlite3_create_collation(needing, name, SQLITE_UTF8, nullptr,
                             [](void*, int, const void*, int, const void*) { return 0; });
  });
  auto findings = query(db.get(), "PRAGMA ignore_check_constraints=ON", "SQLite says");
  if (findings.has_value()) findings = query(db.get(), "PRAGMA quick_check(5)", "SQLite says");
  if (findings.has_value()) return findings;
  const Error& error = findings.error();
  return error.code == Errc::corrupt ? error.message : std::string(kNotChecked) + error.message;
}

bool is_encrypted(const DatabaseCopy& copy) {
  std::array<std::byte, sqlite::kHeadSize> head{};
  return copy.file.read_at(0, head).has_value() && sqlite::looks_encrypted(head);
}

Result<void> check_importable(FileSystem& fs, const std::string& path, const std::string& what,
                              const std::function<bool()>& cancelled) {
  TRY_ASSIGN(const auto file, fs.open(path, {}));
  TRY_ASSIGN(const std::uint64_t size, file->size());
  if (size == 0) return make_error(Errc::corrupt, what + " is empty");
  std::array<std::byte, sqlite::kDatabaseHeaderSize> bytes{};
  TRY_ASSIGN(const std::size_t got, file->read_at(0, bytes));
  if (!sqlite::looks_like_database(ByteView(bytes).first(got))) {
    return make_error(Errc::corrupt, what + " is not a SQLite database, or is encrypted" + kCopyRemedy);
  }
  auto header = sqlite::parse_database_header(ByteView(bytes).first(got));
  if (header.has_error()) return with_context(what, header.error());
  if (has_page_checksums(file->fd()))
    return make_error(Errc::invalid_argument,
                      what + " has page checksums that an import would invalidate" + kCopyRemedy);
  if (size % header->page_size != 0) {
    return make_error(Errc::corrupt,
                      fmt::format("{} has {} bytes, not a whole number of pages of {} bytes: it is truncated",
                                  what, size, header->page_size));
  }
  if (header->pages(size) > size / header->page_size) {
    return make_error(Errc::corrupt, fmt::format("{} has {} pages, its header says {}: it is truncated", what,
                                                 size / header->page_size, header->pages(size)));
  }
  TRY_ASSIGN(const std::string findings, integrity_check_in_child(path, cancelled));
  if (std::string_view(findings) != "ok")
    return make_error(Errc::corrupt, what + " is damaged: " + findings.substr(0, 500));
  return {};
}

Result<void> restore_database(const std::string& mountpoint, const std::string& destination,
                              bool owner_only) {
  TRY(sandbox::enter_for_writing(mountpoint, destination));
  if (owner_only) ::umask(0077);
  Result<void> restored = restore_in_transaction(destination);
  if (restored.has_value() || restored.error().code != Errc::corrupt) return restored;
  // SQLite cannot read one of the two, or cannot copy the source unchanged.
  return sandbox::replace_target();
}

}  // namespace sluice::server
