#include "storage/forwarded_commits/forwarded_writer.h"

#include <array>

#include "base/check.h"
#include "base/log.h"
#include "base/os.h"
#include "storage/forwarded_commits/first_commit.h"
#include "storage/forwarded_commits/journaled_commit.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/file_set.h"
#include "storage/replica/post_check.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/journal.h"
#include "storage/wal/fresh_wal.h"
#include "storage/wal/live_files.h"
#include "storage/wal/live_index.h"
#include "storage/wal/wal_writer.h"

namespace sluice::storage {
namespace {

using sqlite::ShmLock;

constexpr int kLockWaitMs = 5000;
constexpr WalWriterOptions kWriterOptions{true, kLockWaitMs};
constexpr std::uint32_t kCheckpointFrames = 1000;  ///< SQLite's default for wal_autocheckpoint

/// Reads the header and the trailer without verifying them.
Result<ChangeSetHeader> head_of(const CommitImage& commit) {
  TRY_ASSIGN(const ltx::Decoded image, ltx::peek(commit.source(), commit.size()));
  const ltx::Header& header = image.header;
  if (header.no_checksum() || header.is_snapshot() || header.min_txid != header.max_txid ||
      header.commit == 0)
    return make_error(Errc::corrupt, "this is not a commit's change set");
  ChangeSetHeader head;
  head.pre = {Txid(header.min_txid.value() - 1), Checksum(header.pre_apply_checksum)};
  head.pos = {header.max_txid, Checksum(image.trailer.post_apply_checksum)};
  head.page_size = header.page_size;
  head.commit = header.commit;
  head.length = commit.size();
  return head;
}

class MountWriter final : public ForwardedWriter {
 public:
  MountWriter(const ForwardedWriterParts& parts, std::string name) : parts_(parts), name_(std::move(name)) {}
  ~MountWriter() override { close(); }

  Result<Pos> lock(MonotonicTime deadline) override;
  void unlock() override;
  Result<Pos> commit(const CommitImage& image, const std::optional<NewDatabase>& creation) override;
  bool checkpoint() override;
  void checkpoint_if_due() override;
  void checkpoint_before_close() override;
  void refuse_commits() override EXCLUDES(publish_mutex_);

 private:
  /// True if the files are open without a WAL.
  bool uses_journal() const { return files_ != nullptr && index_ == nullptr; }
  /// A rename does not fence files that this writer opened while the rename was in progress.
  bool has_lost_files() const { return files_->is_fenced() || files_->check_name().has_error(); }
  /// Like lock(), but keeps EXCLUSIVE in rollback mode.
  Result<Pos> lock_for_commit(MonotonicTime deadline);
  void admit_readers();
  Result<void> open_locked(MonotonicTime deadline);
  std::array<std::byte, sqlite::kHeadSize> read_head() const;
  Result<void> add_wal();
  Result<void> relock(MonotonicTime deadline);
  Result<void> join_wal();
  void close();
  Result<Pos> create(const CommitImage& image, const NewDatabase& creation) EXCLUDES(publish_mutex_);
  Result<void> publish(const CommitImage& image, const ChangeSetHeader& head) EXCLUDES(publish_mutex_);
  Result<void> write_with_journal(const CommitImage& image, const ChangeSetHeader& head)
      EXCLUDES(publish_mutex_);
  Result<void> check_not_ended() EXCLUDES(publish_mutex_);
  Error ended() const { return make_error(Errc::stale_epoch, name_ + ": the primary has stopped writes"); }

  const ForwardedWriterParts parts_;
  const std::string name_;
  std::shared_ptr<Database> database_;
  std::unique_ptr<LiveFiles> files_;
  std::unique_ptr<LiveIndex> index_;
  std::unique_ptr<WalWriter> writer_;  ///< exists while the write locks are held
  BackfillBuffers buffers_;
  Bytes scratch_;
  Mutex publish_mutex_{"MountWriter.publish"};
  bool ended_ GUARDED_BY(publish_mutex_) = false;
};

Result<Pos> MountWriter::lock(MonotonicTime deadline) {
  Result<Pos> pos = lock_for_commit(deadline);
  admit_readers();
  return pos;
}

void MountWriter::admit_readers() {
  if (uses_journal() && (parts_.access.serves_locks() || files_->downgrade_to_reserved().has_error()))
    close();
}

Result<Pos> MountWriter::lock_for_commit(MonotonicTime deadline) {
  if (files_ != nullptr && (has_lost_files() || parts_.check_logged(name_).has_error())) close();
  if (writer_ != nullptr) return database_->pos();
  // Capture first: it reverts a refused commit only while no writer holds the lock.
  const Result<void> captured = parts_.capture(name_);
  if (captured.has_error() && captured.error().code != Errc::not_found) return captured.error();
  database_ = parts_.store.find(name_);
  if (database_ == nullptr || database_->deleted()) {
    close();
    return Pos{};
  }
  // A transaction must not read what a failover can still change (decision 0010). The first wait keeps the
  // locks free while there is no quorum.
  const auto await_quorum = [&] {
    return parts_.quorum != nullptr ? parts_.quorum->wait(name_, database_->pos().txid, deadline)
                                    : Result<void>();
  };
  // A replica builds its commit on the log, so that commit would corrupt a file with other content.
  Result<void> locked = parts_.check_logged(name_);
  if (locked.has_value()) locked = await_quorum();
  if (locked.has_value()) locked = files_ != nullptr ? relock(deadline) : open_locked(deadline);
  if (locked.has_value()) locked = parts_.capture(name_);
  if (locked.has_value() && database_->is_tentative())
    locked = make_error(Errc::busy, name_ + ": a refused commit has not been reverted yet");
  if (locked.has_value()) locked = await_quorum();
  CHECK(locked.has_error() || writer_ != nullptr || uses_journal());
  if (locked.has_value()) return database_->pos();
  close();
  return locked.error();
}

Result<void> MountWriter::open_locked(MonotonicTime deadline) {
  RoleChangeLocks all(parts_.store, parts_.access);
  TRY(all.hold(name_, deadline));
  TRY_ASSIGN(const auto held, all.take(name_));
  if (held == nullptr) return make_error(Errc::busy, name_ + " is being deleted");
  files_ = std::move(held->files);
  files_->end_with_process();
  if (held->lock == LockedFiles::Lock::reserved) TRY(files_->lock_exclusive(ms_until(deadline, kLockWaitMs)));
  if (held->lock == LockedFiles::Lock::unindexed)  // its readers hold READ0 during a transaction
    TRY(files_->lock(ShmLock::read0, 1, ms_until(deadline, kLockWaitMs)));
  TRY(parts_.capture(name_));
  TRY(parts_.check_logged(name_));  // a client may have replaced the file before this writer opened it
  TRY(files_->write_as_client());
  if (held->lock == LockedFiles::Lock::reserved && sqlite::is_rollback_database(read_head())) {
    const auto journal = parts_.store.fs().open(parts_.store.backing_path(name_) + "-journal", {});
    if (journal.has_error() && journal.error().code != Errc::not_found) return journal.error();
    if (journal.has_value() && value_or(sqlite::journal_has_content(**journal), true, "it may have content"))
      TRY(merge_file_set_through_mount(parts_.store, *files_));
    if (sqlite::is_rollback_database(read_head())) return {};
  }
  if (held->lock != LockedFiles::Lock::live) return add_wal();
  TRY_ASSIGN(index_, LiveIndex::create(*files_, parts_.wal_index_process));
  return join_wal();
}

std::array<std::byte, sqlite::kHeadSize> MountWriter::read_head() const {
  std::array<std::byte, sqlite::kHeadSize> head{};
  ignore_error(read_full(files_->database(), 0, head, name_), "a shorter file is not in rollback mode");
  return head;
}

// For a WAL-mode database without connections, and for an encrypted one.
Result<void> MountWriter::add_wal() {
  TRY(merge_file_set_through_mount(parts_.store, *files_));
  TRY(parts_.capture(name_));
  TRY(files_->open_wal(database_->page_size(), kLockWaitMs));
  TRY_ASSIGN(index_, LiveIndex::create(*files_, parts_.wal_index_process));
  TRY_ASSIGN(writer_, WalWriter::attach(*files_, *index_, database_->page_size(), database_->page_count(),
                                        database_->pos(), kWriterOptions));
  if (writer_->adopted_frames())
    return make_error(Errc::busy, name_ + ": a process has just left its WAL behind");
  files_->unlock(ShmLock::read0, 1);
  return files_->downgrade();
}

Result<void> MountWriter::relock(MonotonicTime deadline) {
  if (uses_journal()) return files_->lock_exclusive(ms_until(deadline, kLockWaitMs));
  TRY(files_->lock(ShmLock::write, 1, ms_until(deadline, kLockWaitMs)));
  TRY(files_->lock(ShmLock::checkpoint, 1, ms_until(deadline, kLockWaitMs)));
  return join_wal();
}

// Continues from the state that local clients have left. The write locks are held.
Result<void> MountWriter::join_wal() {
  TRY_ASSIGN(const std::uint64_t size, file_size(files_->wal(), files_->wal_name()));
  if (size < sqlite::kWalHeaderSize)
    TRY(files_->write_wal(0, make_idle_wal_header(database_->page_size()).bytes));
  TRY(index_->reserve(1));
  sqlite::WalIndexHeader found;
  TRY(index_->read_header(found));
  if (found.mx_frame != 0) {
    TRY_ASSIGN(writer_, WalWriter::resume(*files_, *index_, kWriterOptions));
    writer_->cancel();
    return {};
  }
  // Readers of an empty WAL do not store the page count in the wal-index.
  TRY(parts_.capture(name_));
  TRY_ASSIGN(writer_, WalWriter::attach(*files_, *index_, database_->page_size(), database_->page_count(),
                                        database_->pos(), kWriterOptions));
  return {};
}

void MountWriter::unlock() {
  if (uses_journal()) close();
  if (writer_ == nullptr) return;
  writer_.reset();
  files_->unlock(ShmLock::write, 2);
}

void MountWriter::close() {
  writer_.reset();
  index_.reset();
  files_.reset();
}

void MountWriter::refuse_commits() {
  MutexLock lock(publish_mutex_);
  ended_ = true;
}

Result<Pos> MountWriter::commit(const CommitImage& image, const std::optional<NewDatabase>& creation) {
  // With a WAL, the locks are held already, unless a client has replaced the database.
  TRY_ASSIGN(const Pos pos, lock_for_commit(deadline_in(std::chrono::milliseconds(kLockWaitMs))));
  const bool exists = files_ != nullptr;
  if (creation)
    return exists ? make_error(Errc::exists, name_ + " exists already") : create(image, *creation);
  if (!exists) return make_error(Errc::not_found, name_ + " has been deleted");
  TRY_ASSIGN(const ChangeSetHeader head, head_of(image));
  if (head.pre != pos) {
    return make_error(Errc::position, fmt::format("{}: the change set follows {}, the database is at {}",
                                                  name_, head.pre, pos));
  }
  if (head.page_size != database_->page_size())
    return make_error(Errc::corrupt, name_ + ": the change set has another page size");
  TRY(uses_journal() ? write_with_journal(image, head) : publish(image, head));
  TRY(parts_.capture(name_));
  const bool is_captured = database_->pos() == head.pos;
  if (uses_journal() && !sqlite::is_rollback_database(read_head())) close();  // the commit has set WAL mode
  admit_readers();
  if (is_captured) return head.pos;
  return make_error(Errc::position, name_ + " was replaced during the commit");
}

Result<void> MountWriter::check_not_ended() {
  MutexLock lock(publish_mutex_);
  return ended_ ? ended() : Result<void>();
}

Result<void> MountWriter::write_with_journal(const CommitImage& image, const ChangeSetHeader& head) {
  std::vector<Database::PageSum> sums;
  TRY(ltx::decode(image.source(), head.length, [&](Pgno pgno, ByteView page) -> Result<void> {
    sums.push_back({pgno, ltx::page_checksum(pgno, page)});
    return {};
  }));
  if (sums.empty()) return make_error(Errc::corrupt, "the change set has no pages");
  {
    MutexLock lock(database_->commit_mutex());
    TRY(check_post(*database_, head, sums, scratch_));
  }
  TRY(check_not_ended());  // Capture::refuse_commits() can stop it later
  return parts_.access.advance_change_counter(
      name_, [&] { return write_journaled_commit(parts_.store, *files_, image, head, sums); });
}

Result<Pos> MountWriter::create(const CommitImage& image, const NewDatabase& creation) {
  TRY(check_not_ended());
  TRY(write_first_commit(parts_.store, parts_.access, name_, image,
                         creation));  // Capture::refuse_commits() can stop it
  TRY(parts_.capture(name_));
  const auto database = parts_.store.find(name_);
  if (database == nullptr || database->deleted())
    return make_error(Errc::unsupported, name_ + " is not replicated; see `sluice status` on the primary");
  const Pos pos = database->pos();
  // The replica keeps the token.
  if (!parts_.access.serves_locks())
    ignore_error(lock(deadline_in(std::chrono::seconds(1))), "its next commit tries again");
  return pos;
}

Result<void> MountWriter::publish(const CommitImage& image, const ChangeSetHeader& head) {
  CHECK(writer_ != nullptr);  // SQLite's write lock is held
  TRY(writer_->begin(false));
  TRY(writer_->try_restart());
  std::vector<Database::PageSum> sums;
  TRY(ltx::decode(image.source(), head.length, [&](Pgno pgno, ByteView page) -> Result<void> {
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
  if (ended_) return ended();
  database_->set_publishing(true);
  Result<void> done = writer_->seal(head.commit);  // the mount delays this until the quorum has the commit
  if (done.has_value()) done = writer_->publish(head.pos, head.commit);
  database_->set_publishing(false);
  return done;
}

void MountWriter::checkpoint_if_due() {
  if (writer_ != nullptr && writer_->view().header.mx_frame >= kCheckpointFrames) checkpoint();
}

void MountWriter::checkpoint_before_close() {
  if (index_ == nullptr || has_lost_files() || database_->is_tentative()) return;
  if (writer_ != nullptr || relock(monotonic_now()).has_value()) checkpoint();
}

bool MountWriter::checkpoint() {
  if (writer_ == nullptr) return true;
  const auto logged = [this](Pgno pgno) {
    MutexLock lock(database_->commit_mutex());
    return database_->checksums().get(pgno);
  };
  const auto captured = [this] { return parts_.capture(name_); };  // makes the WAL durable
  const auto result = backfill(*files_, *index_, *writer_, buffers_, captured, logged);
  if (result.has_error()) LOG_WARN("{}: checkpoint: {}", name_, result.error().message);
  return result.has_value() && result->complete;
}

}  // namespace

std::unique_ptr<ForwardedWriter> make_forwarded_writer(const ForwardedWriterParts& parts, std::string name) {
  return std::make_unique<MountWriter>(parts, std::move(name));
}

}  // namespace sluice::storage
