#include "storage/snapshot/snapshot.h"

#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/real_file.h"
#include "storage/ltx/checksum.h"
#include "storage/page_digest.h"

namespace sluice::storage {
namespace {

using std::chrono::milliseconds;

constexpr std::size_t kBatchPages = 64;
constexpr std::size_t kBatchBytes = 256 * 1024;
/// The receiver reads the pages whose digests it is asked for, and does nothing else meanwhile.
constexpr std::uint32_t kMaxAskedBytes = 64u << 20;
/// Pages looked up in one hold of the commit lock: well below a millisecond.
constexpr std::uint32_t kScanSlice = 32 * 1024;
/// Page limit for the last round, which buffers its pages in memory.
constexpr std::uint64_t kFinalPages = 256;
/// If writers keep exceeding that limit for this many rounds, the last round spills to a file.
constexpr int kMaxRounds = 10;
constexpr milliseconds kFirstRetry{2};
constexpr milliseconds kLongestRetry{100};

Result<std::unique_ptr<File>> unlinked_file(const std::string& dir) {
  static std::atomic<std::uint64_t> counter{0};
  const std::string path = fmt::format("{}/snapshot-{}-{}.tmp", dir, ::getpid(), counter.fetch_add(1));
  (void)confined::make_directory(confined::absolute(dir), 0700);
  UniqueFd fd;
  int err = confined::open(confined::absolute(path), O_RDWR | O_CREAT | O_EXCL, 0600, fd);
  if (err == 0) err = confined::unlink(confined::absolute(path));
  if (err != 0) return errno_error("create " + path, err);
  return make_unlinked_file(std::move(fd), path);
}

/// Pages read under the commit lock that wait to be sent: in memory, or (`spill`) in a file.
class PageBatch {
 public:
  Result<void> use_file(const std::string& dir) {
    TRY_ASSIGN(file_, unlinked_file(dir));
    return {};
  }
  std::size_t size() const { return pages_.size(); }
  Result<void> add(Pgno pgno, ByteView content) {
    if (file_) {
      TRY(file_->write_at(pages_.size() * content.size(), content));
    } else {
      bytes_.insert(bytes_.end(), content.begin(), content.end());
    }
    pages_.push_back(pgno);
    return {};
  }
  Result<void> send(SnapshotSink& sink, std::uint32_t page_size) {
    Bytes page(page_size);
    for (std::size_t i = 0; i < pages_.size(); ++i) {
      const std::uint64_t at = i * std::uint64_t{page_size};
      if (!file_) {
        TRY(sink.page(pages_[i], ByteView(bytes_).subspan(static_cast<std::size_t>(at), page_size)));
        continue;
      }
      TRY_ASSIGN(const std::size_t n, file_->read_at(at, page));
      if (n != page.size()) return make_error(Errc::io, "snapshot: the spill file lost a page");
      TRY(sink.page(pages_[i], page));
    }
    pages_.clear();
    bytes_.clear();
    return {};
  }

 private:
  std::vector<Pgno> pages_;
  Bytes bytes_;
  std::unique_ptr<File> file_;
};

class Copier {
 public:
  Copier(Database& database, const SnapshotOptions& options, SnapshotSink& sink)
      : database_(database), options_(options), sink_(sink), receiver_(options.receiver), sent_(database) {}

  Result<DatabaseState> run() {
    for (;;) {
      TRY_ASSIGN(const Outcome outcome, attempt());
      if (outcome == Outcome::done) return end_;
    }
  }

 private:
  enum class Outcome { done, start_over };
  /// The result of one slice of a round.
  struct Slice {
    std::uint32_t next = 1;  ///< the next page to examine
    bool last = false;       ///< reached the end of the database
    bool changed = false;    ///< page size changed or database deleted: start over
    bool busy = false;       ///< pages were left out
  };

  Result<Outcome> attempt() {
    page_size_ = database_.page_size();
    const std::uint32_t pages = database_.page_count();
    if (!valid_page_size(page_size_)) page_size_ = 4096;
    forget_sent();
    // Compare only once: the summary is stale as soon as pages have been sent.
    if (ReceiverPages* const receiver = std::exchange(receiver_, nullptr)) TRY(compare(*receiver));
    TRY(sink_.begin(page_size_, pages));
    for (int round = 1;; ++round) {
      TRY_ASSIGN(const Slice result, run_round());
      if (result.changed) return Outcome::start_over;
      if (result.busy) TRY(wait_busy());
      TRY_ASSIGN(const bool done, try_to_finish(round > kMaxRounds));
      if (done) return Outcome::done;
      if (changed_) return Outcome::start_over;
    }
  }

  void forget_sent() {
    changed_ = false;
    const MutexLock lock(database_.commit_mutex());
    sent_.truncate(0);
  }

  // ---- comparison with the receiver's pages ----

  /// Our digests of the pages from `first` on, which count as sent until the comparison says otherwise.
  struct Run {
    std::uint64_t first = 1;
    std::vector<std::uint64_t> digests;
  };

  Result<void> compare(ReceiverPages& receiver) {
    const PageSummary& summary = receiver.summary();
    const std::uint32_t pages = std::min(summary.pages, database_.page_count());
    if (pages == 0 || summary.page_size != page_size_) return {};
    Run differing;  // adjacent blocks are asked for together
    for (std::size_t b = 0; b < summary.blocks.size(); ++b) {
      const std::uint64_t begin = b * std::uint64_t{summary.block_pages} + 1;
      const std::uint64_t end = std::min<std::uint64_t>(begin + summary.block_pages - 1, pages);
      if (begin > pages) break;
      BlockSum ours;
      const std::size_t before = differing.digests.size();
      if (before == 0) differing.first = begin;
      for (std::uint64_t p = begin; p <= end; ++p) {
        const Pgno pgno(static_cast<std::uint32_t>(p));
        TRY_ASSIGN(const std::uint64_t digest, read_digest(pgno, summary.key));
        differing.digests.push_back(digest);
        if (pgno != lock_page(page_size_)) ours.add(digest);
      }
      const bool matches = ours.value() == summary.blocks[b];
      if (matches) differing.digests.resize(before);
      if (matches || differing.digests.size() >= max_asked_pages())
        TRY(ask(receiver, std::exchange(differing, {})));
    }
    TRY(ask(receiver, differing));
    sink_.differing(count_differing());
    return {};
  }

  /// Marks the page as sent, so that a change during the comparison is noticed. Returns 0 if there is no such
  /// page. Waits for one that cannot be read now, because a skipped page would be sent: a replica announces a
  /// snapshot to its own replicas before it has installed the files.
  Result<std::uint64_t> read_digest(Pgno pgno, std::uint64_t key) {
    if (pgno.value() % kBatchPages == 1) TRY(check_cancelled());
    for (;;) {
      {
        const MutexLock lock(database_.commit_mutex());
        if (layout_changed() || pgno.value() > database_.page_count() || pgno == lock_page(page_size_))
          return std::uint64_t{0};
        TRY_ASSIGN(const bool is_read, read_verified(pgno));
        if (is_read) {
          sent_.insert(pgno);
          break;
        }
      }
      TRY(wait_busy());
    }
    busy_since_.reset();
    return page_digest(key, scratch_);
  }

  std::size_t max_asked_pages() const { return std::min(kMaxPageSums, kMaxAskedBytes / page_size_); }

  Result<void> ask(ReceiverPages& receiver, const Run& run) {
    for (std::size_t done = 0; done < run.digests.size();) {
      TRY(check_cancelled());
      std::vector<std::uint64_t> theirs(std::min(run.digests.size() - done, max_asked_pages()));
      TRY(receiver.page_sums(Pgno(static_cast<std::uint32_t>(run.first + done)), theirs));
      const MutexLock lock(database_.commit_mutex());
      for (const std::uint64_t digest : theirs) {
        if (digest != run.digests[done]) sent_.erase(Pgno(static_cast<std::uint32_t>(run.first + done)));
        ++done;
      }
    }
    return {};
  }

  std::uint32_t count_differing() {
    std::uint32_t differing = 0;
    for (std::uint64_t from = 1;; from += kScanSlice) {
      const MutexLock lock(database_.commit_mutex());
      const std::uint64_t count = database_.page_count();
      for (std::uint64_t p = from; p <= count && p < from + kScanSlice; ++p) {
        const Pgno pgno(static_cast<std::uint32_t>(p));
        if (pgno != lock_page(page_size_) && !sent_.contains(pgno)) ++differing;
      }
      if (from + kScanSlice > count) return differing;
    }
  }

  // ---- rounds ----

  /// Makes one pass, sending each page that differs from the receiver's version.
  Result<Slice> run_round() {
    Slice result;
    bool busy = false;
    do {
      TRY(check_cancelled());
      PageBatch batch;
      TRY_ASSIGN(result, read_slice(result.next, batch));
      busy = busy || result.busy;
      TRY(batch.send(sink_, page_size_));
    } while (!result.last && !result.changed);
    result.busy = busy;
    return result;
  }

  /// Scans from page `from` until the batch is full or kScanSlice pages have been examined.
  Result<Slice> read_slice(std::uint32_t from, PageBatch& batch) NO_THREAD_SAFETY_ANALYSIS {
    MutexLock lock(database_.commit_mutex());
    Slice slice;
    slice.changed = layout_changed();
    if (slice.changed) return slice;
    const std::uint64_t count = database_.page_count();
    const std::size_t batch_pages = std::max<std::size_t>(1, std::min(kBatchPages, kBatchBytes / page_size_));
    std::uint64_t p = from;
    for (std::uint32_t scanned = 0; p <= count && scanned < kScanSlice && batch.size() < batch_pages;
         ++p, ++scanned) {
      TRY_ASSIGN(const bool taken, take_if_different(Pgno(static_cast<std::uint32_t>(p)), batch));
      slice.busy = slice.busy || !taken;
    }
    slice.last = p > count;
    slice.next = static_cast<std::uint32_t>(std::min<std::uint64_t>(p, 0xffffffffu));
    return slice;
  }

  bool layout_changed() const {
    const std::uint32_t pages = database_.page_count();
    return pages != 0 && database_.page_size() != page_size_;
  }

  /// Reads the page into `batch` unless the receiver has it. False: it cannot be read now.
  Result<bool> take_if_different(Pgno pgno, PageBatch& batch) REQUIRES(database_.commit_mutex()) {
    if (pgno == lock_page(page_size_) || sent_.contains(pgno)) return true;
    TRY_ASSIGN(const bool is_read, read_verified(pgno));
    if (!is_read) return false;
    TRY(batch.add(pgno, scratch_));
    sent_.insert(pgno);
    return true;
  }

  /// Reads the page into scratch_, after which its checksum is known. False: it cannot be read now.
  Result<bool> read_verified(Pgno pgno) REQUIRES(database_.commit_mutex()) {
    const Checksum known = database_.checksums().get(pgno);
    PageSource* const source = database_.page_source();
    if (source == nullptr) return false;  // the database files are being installed
    scratch_.resize(page_size_);
    if (auto read = source->read_page(pgno, scratch_); read.has_error()) {
      if (read.error().code == Errc::busy) return false;
      return std::move(read).error();
    }
    const Checksum sum = ltx::page_checksum(pgno, scratch_);
    if (known == Checksum{}) {
      TRY(database_.checksums().set(pgno, sum));
    } else if (known != sum) {
      return make_error(Errc::corrupt, fmt::format("{}: page {} does not match its checksum at {}",
                                                   database_.name(), pgno, database_.pos()));
    }
    return true;
  }

  /// The last round: reads all remaining pages in one hold of the commit lock. Returns false if too many
  /// differ (unless `spill`), a page is busy or the page size changed.
  Result<bool> try_to_finish(bool spill) {
    PageBatch batch;
    if (spill) TRY(batch.use_file(options_.tmp_dir));
    TRY(check_cancelled());
    TRY_ASSIGN(const FinalRead result, read_rest(batch, spill));
    TRY(batch.send(sink_, page_size_));  // even if incomplete: sent_ already lists these pages
    if (result == FinalRead::busy) TRY(wait_busy());
    if (result != FinalRead::all) return false;
    TRY(sink_.end(end_));
    return true;
  }

  enum class FinalRead { all, too_many, busy, changed };

  Result<FinalRead> read_rest(PageBatch& batch, bool spill) NO_THREAD_SAFETY_ANALYSIS {
    MutexLock lock(database_.commit_mutex());
    changed_ = layout_changed();
    if (changed_) return FinalRead::changed;
    const std::uint32_t count = database_.page_count();
    Checksum database = kEmptyChecksum;
    bool busy = false;
    for (std::uint64_t p = 1; p <= count; ++p) {
      const Pgno pgno(static_cast<std::uint32_t>(p));
      if (pgno == lock_page(page_size_)) continue;
      TRY_ASSIGN(const bool taken, take_if_different(pgno, batch));
      busy = busy || !taken;
      if (taken) database = ltx::toggle(database, database_.checksums().get(pgno));
      if (!spill && batch.size() > kFinalPages) return FinalRead::too_many;
    }
    if (busy) return FinalRead::busy;
    end_ = database_.state();
    CHECK(end_.commit == count && (count == 0 || end_.page_size == page_size_));  // I3
    end_.page_size = page_size_;
    if (database != end_.pos.checksum) {  // I3
      return make_error(Errc::corrupt,
                        fmt::format("{}: the pages add up to checksum {}, but the position is {}",
                                    database_.name(), to_hex(database.value()), end_.pos));
    }
    busy_since_.reset();
    return FinalRead::all;
  }

  Result<void> check_cancelled() const {
    if (options_.cancelled && options_.cancelled()) return make_error(Errc::cancelled, "snapshot: cancelled");
    return {};
  }

  /// Backs off while a transaction holds pages. There is no notification when it ends.
  Result<void> wait_busy() {
    const auto now = monotonic_now();
    if (!busy_since_) {
      busy_since_ = now;
      retry_ = kFirstRetry;
    }
    if (now - *busy_since_ >= milliseconds(options_.busy_timeout_ms)) {
      return make_error(
          Errc::busy,
          fmt::format("{}: for {} ms a transaction has kept pages locked, or its content was not available",
                      database_.name(), options_.busy_timeout_ms));
    }
    MutexLock lock(wait_mutex_);
    const auto until = now + retry_;
    while (monotonic_now() < until && wait_.wait_until(wait_mutex_, until)) {
    }
    retry_ = std::min(retry_ * 2, kLongestRetry);
    return check_cancelled();
  }

  Database& database_;
  const SnapshotOptions& options_;
  SnapshotSink& sink_;
  ReceiverPages* receiver_;  ///< nullptr after the comparison
  UnchangedPages sent_;      ///< the pages of which the receiver has the current version
  std::uint32_t page_size_ = 0;
  bool changed_ = false;
  Bytes scratch_;
  DatabaseState end_;
  std::optional<MonotonicTime> busy_since_;
  milliseconds retry_ = kFirstRetry;
  Mutex wait_mutex_{"Copier.wait"};
  CondVar wait_;
};

}  // namespace

Result<DatabaseState> copy_database(Database& database, const SnapshotOptions& options, SnapshotSink& sink) {
  return Copier(database, options, sink).run();
}

}  // namespace sluice::storage
