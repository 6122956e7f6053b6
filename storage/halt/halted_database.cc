#include "storage/halt/halted_database.h"

#include "base/os.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/file_set.h"
#include "storage/replica/post_check.h"
#include "storage/wal/fresh_wal.h"
#include "storage/wal/live_files.h"
#include "storage/wal/live_index.h"
#include "storage/wal/wal_writer.h"

namespace sluice::storage::apply {
namespace {

constexpr int kLockWaitMs = 5000;

/// Reads the header and the trailer without verifying them.
Result<IncomingChangeSet> head_of(const ltx::Source& source, std::uint64_t size) {
  TRY_ASSIGN(const ltx::Decoded image, ltx::peek(source, size));
  const ltx::Header& header = image.header;
  if (header.no_checksum() || header.is_snapshot() || header.min_txid != header.max_txid ||
      header.commit == 0)
    return make_error(Errc::corrupt, "this is not a commit's change set");
  IncomingChangeSet head;
  head.pre = {Txid(header.min_txid.value() - 1), Checksum(header.pre_apply_checksum)};
  head.post = {header.max_txid, Checksum(image.trailer.post_apply_checksum)};
  head.page_size = header.page_size;
  head.commit = header.commit;
  head.length = size;
  return head;
}

}  // namespace

HaltedDatabase::HaltedDatabase(const Parts& parts, std::shared_ptr<Database> database)
    : parts_(parts), database_(std::move(database)) {}

HaltedDatabase::~HaltedDatabase() = default;

Result<std::unique_ptr<HaltedDatabase>> HaltedDatabase::take(const Parts& parts, const std::string& name,
                                                             MonotonicTime deadline) {
  const auto database = parts.store.find(name);
  if (database == nullptr || database->deleted())
    return make_error(Errc::not_found, "there is no database '" + name + "'");
  RoleChangeLocks all(parts.store, parts.access);
  TRY(all.hold(name, deadline));
  TRY_ASSIGN(const auto held, all.take(name));
  if (held == nullptr) return make_error(Errc::not_found, "there is no database '" + name + "'");
  std::unique_ptr<HaltedDatabase> halted(new HaltedDatabase(parts, database));
  TRY(halted->attach(std::move(*held), deadline));
  return halted;
}

// Gives the database a WAL if it has none (decision 0001), so that forwarded commits do not block readers.
Result<void> HaltedDatabase::attach(LockedFiles held, MonotonicTime deadline) {
  held_ = std::move(held);
  LiveFiles& files = *held_.files;
  const std::string& name = database_->name();
  if (held_.lock == LockedFiles::Lock::reserved) TRY(files.lock_exclusive(ms_until(deadline, kLockWaitMs)));
  if (held_.lock == LockedFiles::Lock::unindexed)  // its readers hold READ0 during a transaction
    TRY(files.lock(sqlite::ShmLock::read0, 1, ms_until(deadline, kLockWaitMs)));
  TRY(parts_.capture(name));
  TRY(files.write_wal_through_mount());
  const WalWriterOptions options{true, kLockWaitMs};
  if (held_.lock == LockedFiles::Lock::live) {
    TRY_ASSIGN(const std::uint64_t size, file_size(files.wal(), files.wal_name()));
    if (size < sqlite::kWalHeaderSize)
      TRY(files.write_wal(0, make_idle_wal_header(database_->page_size()).bytes));
    TRY_ASSIGN(index_, LiveIndex::create(files, parts_.wal_index_process));
    TRY(index_->reserve(1));
    sqlite::WalIndexHeader found;
    TRY(index_->read_header(found));
    if (found.mx_frame == 0) {  // readers of an empty WAL do not store the page count in the wal-index
      TRY_ASSIGN(writer_, WalWriter::attach(files, *index_, database_->page_size(), database_->page_count(),
                                            database_->pos(), options));
      return {};
    }
    TRY_ASSIGN(writer_, WalWriter::resume(files, *index_, options));
    writer_->cancel();
    return {};
  }
  TRY(merge_file_set_through_mount(parts_.store, parts_.access, name));
  TRY(parts_.capture(name));
  TRY(files.open_wal(database_->page_size(), kLockWaitMs));
  TRY_ASSIGN(index_, LiveIndex::create(files, parts_.wal_index_process));
  TRY_ASSIGN(writer_, WalWriter::attach(files, *index_, database_->page_size(), database_->page_count(),
                                        database_->pos(), options));
  if (writer_->adopted_frames())
    return make_error(Errc::busy, name + ": a process has just left its WAL behind");
  files.unlock(sqlite::ShmLock::read0, 1);
  return files.downgrade();
}

void HaltedDatabase::end() {
  MutexLock lock(publish_mutex_);
  ended_ = true;
}

Result<void> HaltedDatabase::commit(const std::string& path) {
  MutexLock lock(commit_mutex_);
  TRY(settle());
  TRY_ASSIGN(const auto file, parts_.store.fs().open(path, {}));
  const ltx::Source image = ltx::file_source(file.get());
  TRY_ASSIGN(const std::uint64_t size, file->size());
  TRY_ASSIGN(const IncomingChangeSet head, head_of(image, size));
  if (head.post == database_->pos()) return {};
  const Result<void> published = publish(image, head);
  return settled_ ? published : settle();
}

/// A published commit is final. It must be captured before the next one, which is verified against the page
/// checksums.
Result<void> HaltedDatabase::settle() {
  if (settled_) return {};
  const Result<void> captured = parts_.capture(database_->name());
  settled_ = !captured.has_error() && database_->pos() == published_;
  if (settled_) return {};
  return make_error(
      Errc::unavailable,
      fmt::format("{}: {} is committed, and not captured yet: {}", database_->name(), published_,
                  captured.has_error() ? captured.error().message : "the position differs"));
}

Result<void> HaltedDatabase::publish(const ltx::Source& image, const IncomingChangeSet& head) {
  const std::string& name = database_->name();
  if (database_->deleted())
    return make_error(Errc::not_found, "there is no database '" + name + "' any more");
  if (head.pre != database_->pos())
    return make_error(Errc::position, fmt::format("{}: the change set follows {}, the database is at {}",
                                                  name, head.pre, database_->pos()));
  if (head.page_size != database_->page_size())
    return make_error(Errc::corrupt, name + ": the change set has another page size");
  TRY(writer_->begin(false));
  const auto append = [&]() REQUIRES(commit_mutex_) -> Result<void> {
    std::vector<Database::PageSum> sums;
    TRY(ltx::decode(image, head.length, [&](Pgno pgno, ByteView page) -> Result<void> {
      sums.push_back({pgno, ltx::page_checksum(pgno, page)});
      return writer_->add(pgno, page);
    }));
    if (sums.empty()) return make_error(Errc::corrupt, "the change set has no pages");
    TRY(writer_->reserve());
    {
      MutexLock lock(database_->commit_mutex());
      TRY(check_post(*database_, head, sums, scratch_));
    }
    MutexLock lock(publish_mutex_);
    if (ended_) return make_error(Errc::stale_epoch, name + ": the halt is over");
    TRY(writer_->seal(head.commit));
    published_ = head.post;
    settled_ = false;
    return writer_->publish(head.post, head.commit);
  };
  const Result<void> appended = append();
  if (appended.has_error()) writer_->cancel();
  return appended;
}

}  // namespace sluice::storage::apply
