#include "storage/recovery/primary_files.h"

#include <algorithm>
#include <array>
#include <map>

#include "base/check.h"
#include "storage/logged_pages.h"
#include "storage/ltx/checksum.h"
#include "storage/page_digest.h"
#include "storage/recovery/file_set.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/sqlite/checksum_vfs.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/wal_reader.h"

namespace sluice::storage {
namespace {

using sqlite::CommittedView;
using PageVisitor = FunctionRef<Result<void>(Pgno, ByteView)>;

/// One database's files, and their comparison with its change log.
class PrimaryFiles {
 public:
  PrimaryFiles(Store& store, Database& database)
      : store_(store), database_(database), page_(database.page_size()) {}

  Result<void> open() {
    TRY_ASSIGN(file_, store_.fs().open(path_, {}));
    {
      MutexLock lock(database_.commit_mutex());
      TRY_ASSIGN(rolled_back_, rolled_back_view(store_, path_, &database_));
    }
    auto wal = store_.fs().open(path_ + "-wal", {});
    if (wal.has_error()) return wal.error().code == Errc::not_found ? Result<void>() : wal.error();
    const auto header = sqlite::read_wal_header(**wal);
    if (header.has_error()) {  // SQLite ignores a WAL without a valid header
      const Errc code = header.error().code;
      return code == Errc::not_found || code == Errc::corrupt ? Result<void>() : header.error();
    }
    TRY_ASSIGN(const std::uint64_t size, (*wal)->size());
    if (size > sqlite::kWalHeaderSize) wal_ = std::move(*wal);
    header_ = *header;
    return {};
  }

  Result<bool> has_last_change_set() {
    if (rolled_back_ != nullptr) return journal_continues_log(LastStop::other);
    if (wal_ != nullptr) return wal_has_logged_frame();
    // SQLite writes a rollback-mode commit to the file itself, so the file's times cover it.
    if (logged_.frame == 0 && !wal_may_be_lost()) return true;
    const auto record = database_.log().find(last_.pos.txid);
    if (record.has_error()) return logged_.frame == 0;  // a base record
    bool same = true;
    TRY(decode(*record, [&](Pgno pgno, ByteView logged) -> Result<void> {
      TRY_ASSIGN(const ByteView stored, read_page(*file_, pgno));
      same = same && std::ranges::equal(stored, logged);
      return {};
    }));
    return same;
  }

  Result<FileState> reconcile(LastStop stop) {
    {
      const MutexLock lock(database_.commit_mutex());
      logged_pages_ = digest_logged_pages(database_, database_.checksums());
    }
    TRY_ASSIGN(const bool continues,
               rolled_back_ != nullptr ? journal_continues_log(stop) : wal_continues_log(stop));
    if (continues) return FileState::current;

    TRY_ASSIGN(const CommittedView::FilePtr content, committed_content(store_, path_));
    TRY_ASSIGN(const std::optional<RecordInfo> next, find_next_change_set(*content));
    TRY_ASSIGN(const bool must_roll_back, undoes_logged_part(next));
    if (must_roll_back && stop != LastStop::foreign_change) return FileState::current;
    TRY_ASSIGN(const std::uint64_t bytes, content->size());
    TRY_ASSIGN(const bool has_lost_frames, wal_has_lost_frames());
    const bool is_behind = next || bytes == 0 || has_lost_frames || has_crafted_page_;
    const bool was_interrupted =
        rolled_back_ != nullptr || stop == LastStop::power_failure || stop == LastStop::foreign_change;
    // Otherwise a program has written the files, and its changes are not this node's to undo.
    if (!is_behind && !was_interrupted) return FileState::unrelated;

    TRY_ASSIGN(const CommittedView::Ptr logged_part, logged_part_of_wal());
    for (const CommittedView::FilePtr& base : {content, CommittedView::FilePtr(logged_part), file_}) {
      if (base == nullptr) continue;
      TRY_ASSIGN(const bool is_complete, log_completes(*base));
      if (!is_complete) continue;
      TRY(roll_forward(*base));
      return FileState::rolled_forward;
    }
    return FileState::unrelated;
  }

 private:
  /// Bytes beyond the end of the file are zero. The result lasts until the next call.
  Result<ByteView> read_page(const File& file, Pgno pgno) {
    TRY_ASSIGN(const std::size_t n, file.read_at(std::uint64_t{pgno.value() - 1} * page_.size(), page_));
    std::fill(page_.begin() + static_cast<std::ptrdiff_t>(n), page_.end(), std::byte{0});
    return ByteView(page_);
  }

  /// A page's checksum, changed unpredictably if the change log has the page with other bytes. A crafted
  /// version then spoils every sum that it is part of.
  Checksum checksum(Pgno pgno, ByteView page) {
    const Checksum sum = ltx::page_checksum(pgno, page);
    const bool is_crafted =
        cached_checksum(pgno).value_or(Checksum{}) == sum && logged_pages_.differs(pgno, page);
    has_crafted_page_ = has_crafted_page_ || is_crafted;
    return is_crafted ? Checksum(page_digest(key_, page) | kEmptyChecksum.value()) : sum;
  }

  /// The database checksum of the first `pages` pages, with the page checksums in `replaced`.
  Result<Checksum> checksum(const File& file, std::uint64_t pages,
                            const std::map<Pgno, Checksum>& replaced = {}) {
    Checksum sum = kEmptyChecksum;
    for (std::uint64_t number = 1; number <= pages; ++number) {
      const Pgno pgno(static_cast<std::uint32_t>(number));
      if (pgno == lock_page(last_.page_size)) continue;
      if (const auto found = replaced.find(pgno); found != replaced.end()) {
        sum = ltx::toggle(sum, found->second);
        continue;
      }
      TRY_ASSIGN(const ByteView page, read_page(file, pgno));
      sum = ltx::toggle(sum, checksum(pgno, page));
    }
    return sum;
  }

  static Result<void> decode(const ChangeLog::Handle& record, PageVisitor visit) {
    TRY(ltx::decode(record_source(record), record.info.length, visit));
    return {};
  }

  /// Visits the retained change sets in order.
  void for_each_record(FunctionRef<void(const RecordInfo&)> visit) const {
    const Result<void> done =
        database_.log().for_each(database_.log().first_readable(), [&](const ChangeLog::Handle& record) {
          if (!record.info.base) visit(record.info);
          return true;
        });
    ignore_error(done, "a damaged record only makes the log explain less");
  }

  /// True unless the file's header rules out a WAL. A promoted replica's last record names no WAL frame.
  bool wal_may_be_lost() const {
    const auto format = sqlite::describe_database(*file_, last_.page_size);
    return format.has_error() || format->journaling != sqlite::Journaling::rollback;
  }

  Result<bool> wal_has_logged_frame() const {
    if (wal_ == nullptr || logged_.frame == 0 || header_.salts != logged_.salts) return false;
    std::array<std::byte, sqlite::kWalFrameHeaderSize> bytes{};
    const std::uint64_t end = sqlite::frame_offset(header_.page_size, logged_.frame + 1);
    TRY_ASSIGN(const std::uint64_t size, wal_->size());
    TRY(wal_->read_at(sqlite::frame_offset(header_.page_size, logged_.frame), bytes));
    const sqlite::FrameHeader frame = sqlite::parse_frame_header(bytes);
    return size >= end && (frame.salts == logged_.salts || frame.zero_salt);
  }

  Result<sqlite::WalScan> scan(FunctionRef<Result<void>(const sqlite::ScannedFrame&)> visit) const {
    return sqlite::scan_wal(*wal_, header_, {header_.salts, 0, header_.checksum}, visit);
  }

  /// The number of committed frames that SQLite would recover.
  Result<std::uint32_t> committed_frames() const {
    TRY_ASSIGN(const sqlite::WalScan found, scan([](const sqlite::ScannedFrame&) { return Result<void>(); }));
    return found.end.frame;
  }

  /// True if the WAL is the one that capture was reading, and ends before the captured frames.
  Result<bool> wal_has_lost_frames() const {
    if (wal_ == nullptr || header_.salts != logged_.salts) return false;
    TRY_ASSIGN(const std::uint32_t frames, committed_frames());
    return frames < logged_.frame;
  }

  // True if the journal belongs to a transaction that began at the last position. The free pages that it has
  // overwritten are not in the journal, so the rollback need not give the logged checksum of the database.
  Result<bool> journal_continues_log(LastStop stop) {
    TRY_ASSIGN(const std::uint64_t bytes, rolled_back_->size());
    if (bytes != std::uint64_t{last_.commit} * last_.page_size) return false;
    TRY_ASSIGN(const bool may_lack_pages, stop == LastStop::power_failure ? is_journal_unsynced() : false);
    if (may_lack_pages || stop == LastStop::foreign_change) return has_logged_content(*rolled_back_);

    bool differs = false;
    std::map<Pgno, Checksum> unverified;
    const auto compare = [&](std::uint64_t offset, ByteView page) -> Result<void> {
      const Pgno pgno(static_cast<std::uint32_t>(offset / page.size() + 1));
      const Checksum restored = checksum(pgno, page);
      const std::optional<Checksum> logged = cached_checksum(pgno);
      if (!logged) unverified[pgno] = restored;
      differs = differs || page.size() != last_.page_size || (logged && *logged != restored);
      return {};
    };
    TRY_ASSIGN(const ByteView first, read_page(*rolled_back_, Pgno(1)));
    TRY(compare(0, first));
    TRY(rolled_back_->for_each_change(compare));
    if (differs || unverified.empty()) return !differs;

    // Some page checksums are missing, so this may be the journal of a logged commit.
    TRY_ASSIGN(const bool restores_logged_content, has_logged_content(*rolled_back_));
    if (restores_logged_content) return true;
    TRY_ASSIGN(const bool undoes_logged_content, has_logged_content(*file_));
    if (undoes_logged_content) return false;
    // The transaction has overwritten free pages, unless the retained change sets show that the files are
    // old.
    TRY_ASSIGN(const auto retained, retained_checksums());
    return std::ranges::all_of(unverified, [&retained](const auto& restored) {
      const auto logged = retained.find(restored.first);
      return logged == retained.end() || logged->second == restored.second;
    });
  }

  Result<bool> has_logged_content(const File& file) {
    TRY_ASSIGN(const Checksum sum, checksum(file, last_.commit));
    return sum == last_.pos.checksum;
  }

  /// True if the journal's writer had synchronous=OFF, and so changed pages before their records were on
  /// disk.
  Result<bool> is_journal_unsynced() const {
    TRY_ASSIGN(const auto journal, store_.fs().open(path_ + "-journal", {}));
    TRY_ASSIGN(const sqlite::JournalSummary summary, sqlite::scan_journal(*journal, [](Pgno) {}));
    return summary.first.record_count == sqlite::kJournalCountUnsynced;
  }

  /// The page's checksum at the last position, or nullopt if a power failure or a full disk has cost it.
  std::optional<Checksum> cached_checksum(Pgno pgno) const {
    MutexLock lock(database_.commit_mutex());
    const Checksum logged = database_.checksums().get(pgno);
    return logged == Checksum{} ? std::nullopt : std::optional(logged);
  }

  /// The checksums, at the last position, of the pages that the retained change sets contain.
  Result<std::map<Pgno, Checksum>> retained_checksums() const {
    std::map<Pgno, Checksum> logged;
    TRY(for_each_logged_page(database_, [&logged](Pgno pgno, ByteView page) -> Result<void> {
      logged[pgno] = ltx::page_checksum(pgno, page);
      return {};
    }));
    return logged;
  }

  // True if the hot journal belongs to an unfinished transaction over several databases, and this database's
  // part is already logged. Recovery must then apply the journal, because the other parts may not be logged.
  // No other journal may undo a logged commit: the commit may be acknowledged, and the journal an old copy or
  // brought back by a power failure.
  Result<bool> undoes_logged_part(const std::optional<RecordInfo>& next) {
    if (rolled_back_ == nullptr) return false;
    TRY_ASSIGN(const auto journal, store_.fs().open(path_ + "-journal", {}));
    TRY_ASSIGN(const auto super_journal, sqlite::read_super_journal_name(*journal));
    TRY_ASSIGN(const ByteView first, read_page(*file_, Pgno(1)));
    // Without the checksum, the rollback is safe too: the super-journal shows that COMMIT has not returned.
    const std::optional<Checksum> logged = cached_checksum(Pgno(1));
    const bool may_be_logged = !logged || *logged == ltx::page_checksum(Pgno(1), first);
    return super_journal && (may_be_logged || (next && next->pos == last_.pos));
  }

  // Each restart of a WAL adds one to its first salt, and a new WAL begins with a random one.
  bool precedes_logged_wal() const {
    constexpr std::uint32_t kMaxRestarts = 1u << 20;
    const auto first_salt = [](const sqlite::Salts& salts) {
      return load_be<std::uint32_t>(reinterpret_cast<const std::byte*>(&salts.raw0));
    };
    const std::uint32_t restarts = first_salt(logged_.salts) - first_salt(header_.salts);
    return logged_.frame != 0 && restarts != 0 && restarts <= kMaxRestarts;
  }

  // True if the file and the WAL's first commits, of which there may be none, give the last logged content,
  // and if the commits that follow are not older ones.
  Result<bool> wal_continues_log(LastStop stop) {
    TRY_ASSIGN(Checksum sum, checksum(*file_, last_.commit));
    if (wal_ == nullptr) return sum == last_.pos.checksum;
    if (header_.page_size != last_.page_size) {  // SQLite would ignore or misread its frames
      TRY_ASSIGN(const std::uint32_t frames, committed_frames());
      return frames == 0 && sum == last_.pos.checksum;
    }
    std::uint32_t logged_frames = 0;
    for_each_record([&](const RecordInfo& record) {
      if (record.wal.salts == header_.salts) logged_frames = std::max(logged_frames, record.wal.frame);
    });
    if (logged_.salts == header_.salts) logged_frames = logged_.frame;
    // After a foreign change, the node has logged its clients' last commits before it stopped.
    const bool is_known_wal = logged_frames != 0 || stop == LastStop::foreign_change;
    const bool is_earlier_wal = (is_known_wal && logged_.salts != header_.salts) || precedes_logged_wal();
    const auto leaves_only_new_commits = [&](std::uint32_t frame) {
      return stop != LastStop::clean_without_wal && !is_earlier_wal && frame >= logged_frames;
    };

    bool continues = sum == last_.pos.checksum && leaves_only_new_commits(0);
    TRY_ASSIGN(const bool sets_checksums, sqlite::uses_checksum_vfs(*file_, last_.page_size));
    std::map<Pgno, Checksum> replaced;
    TRY(scan([&](const sqlite::ScannedFrame& frame) -> Result<void> {
      const Pgno pgno(frame.pgno);
      if (frame.pgno <= last_.commit) {
        if (!replaced.contains(pgno)) {
          TRY_ASSIGN(const ByteView page, read_page(*file_, pgno));
          replaced[pgno] = checksum(pgno, page);
        }
        TRY(wal_->read_at(sqlite::frame_offset(last_.page_size, frame.frame) + sqlite::kWalFrameHeaderSize,
                          page_));
        if (sets_checksums) sqlite::set_vfs_checksum(page_);
        const Checksum now = checksum(pgno, page_);
        sum = ltx::toggle(ltx::toggle(sum, std::exchange(replaced[pgno], now)), now);
      }
      if (frame.commit != 0 && sum == last_.pos.checksum && leaves_only_new_commits(frame.frame))
        continues = true;
      return {};
    }));
    return continues || sum == last_.pos.checksum;
  }

  /// The last logged change set that starts at `content`, if there is one.
  Result<std::optional<RecordInfo>> find_next_change_set(const File& content) {
    TRY_ASSIGN(const std::uint64_t bytes, content.size());
    TRY_ASSIGN(const Checksum sum, checksum(content, bytes / page_.size()));
    std::optional<RecordInfo> next;
    for_each_record([&](const RecordInfo& record) {
      if (record.pre.checksum == sum) next = record;
    });
    return next;
  }

  // A change set leaves out a page that one of its transactions has changed and another has changed back. The
  // log therefore cannot complete every content that lies between two positions. Returns the content at the
  // last position that the WAL reaches, or nullptr.
  Result<CommittedView::Ptr> logged_part_of_wal() const {
    if (wal_ == nullptr) return CommittedView::Ptr();
    TRY_ASSIGN(const std::uint32_t frames, committed_frames());
    std::uint32_t last_frame = 0;
    for_each_record([&](const RecordInfo& record) {
      if (record.wal.salts == header_.salts && record.wal.frame <= frames) last_frame = record.wal.frame;
    });
    return CommittedView::through_wal(file_, wal_, last_frame);
  }

  Result<bool> log_completes(const File& base) {
    TRY_ASSIGN(const auto logged, retained_checksums());
    TRY_ASSIGN(const Checksum sum, checksum(base, last_.commit, logged));
    return sum == last_.pos.checksum;
  }

  // The side files go first. Beside the finished file, they could pass for newer changes after a crash.
  Result<void> roll_forward(const File& base) {
    FileSystem& fs = store_.fs();
    TRY(database_.log().flush());
    TRY_ASSIGN(const auto file, fs.open(path_, {.write = true}));
    if (const auto* const view = dynamic_cast<const CommittedView*>(&base)) TRY(view->write_to(*file));
    for (const char* suffix : {"-journal", "-shm", "-wal"}) TRY(unlink_if_exists(fs, path_ + suffix));
    TRY(fs.sync_directory(parent_directory(path_)));
    TRY(for_each_logged_page(database_, [&](Pgno pgno, ByteView page) {
      return file->write_at(std::uint64_t{pgno.value() - 1} * page.size(), page);
    }));
    TRY(file->truncate(std::uint64_t{last_.commit} * last_.page_size));
    return file->sync_data();
  }

  Store& store_;
  Database& database_;
  const std::string path_ = store_.backing_path(database_.name());
  const DatabaseState last_ = database_.state();
  const sqlite::WalPosition logged_ = database_.wal_position();
  const std::uint64_t key_ = random_u64();
  OverwrittenPages logged_pages_;
  bool has_crafted_page_ = false;
  Bytes page_;
  CommittedView::FilePtr file_;
  CommittedView::Ptr rolled_back_;  ///< nullptr without a hot journal
  CommittedView::FilePtr wal_;      ///< nullptr unless it has a valid header and frames
  sqlite::WalHeader header_;
};

}  // namespace

Result<bool> has_last_change_set(Store& store, Database& database) {
  PrimaryFiles files(store, database);
  TRY(files.open());
  return files.has_last_change_set();
}

Result<FileState> reconcile_with_log(Store& store, Database& database, LastStop stop) {
  CHECK(!database.deleted());
  PrimaryFiles files(store, database);
  TRY(files.open());
  return files.reconcile(stop);
}

}  // namespace sluice::storage
