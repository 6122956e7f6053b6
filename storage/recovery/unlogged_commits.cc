#include "storage/recovery/unlogged_commits.h"

#include <array>
#include <unordered_map>

#include "base/command_text.h"
#include "base/log.h"
#include "storage/divergence/diverged.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/containment.h"
#include "storage/recovery/role_change_locks.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/wal_copy.h"

namespace sluice::storage {
namespace {

/// The wal-index header, if there is a valid one.
Result<std::optional<sqlite::WalIndexHeader>> read_index(const Store& store, const std::string& name) {
  const auto shm = store.fs().open(store.backing_path(name) + "-shm", {});
  if (shm.has_error()) {
    if (shm.error().code == Errc::not_found) return std::optional<sqlite::WalIndexHeader>();
    return shm.error();
  }
  alignas(8) std::array<std::byte, sqlite::kWalIndexHeaderSize> bytes{};
  TRY_ASSIGN(const std::size_t n, (*shm)->read_at(0, bytes));
  sqlite::WalIndexHeader header;
  if (n < bytes.size() || sqlite::read_header(bytes.data(), header) == sqlite::HeaderState::invalid)
    return std::optional<sqlite::WalIndexHeader>();
  return std::optional(header);
}

/// The database as its clients saw it last: the file, and over it the committed frames of the WAL.
class LastSeen {
 public:
  LastSeen(Store& store, const std::string& name)
      : fs_(store.fs()),
        path_(store.backing_path(name)),
        cut_(store.tmp_dir() + "/" + escape_name(name) + ".unlogged") {}
  ~LastSeen() {
    wal_.reset();
    ignore_error(fs_.unlink(cut_), "a leftover file only wastes space");
  }

  Result<void> open(const std::optional<sqlite::WalIndexHeader>& index, std::uint32_t logged_page_size) {
    TRY_ASSIGN(file_, fs_.open(path_, {}));
    const auto wal = fs_.open(path_ + "-wal", {});
    if (wal.has_error() && wal.error().code != Errc::not_found) return wal.error();
    if (wal.has_value()) {
      Result<void> found = find_frames(**wal, index);
      // The wal-index lists frames that a power failure has lost.
      if (found.has_error() && found.error().code == Errc::corrupt) found = find_frames(**wal, std::nullopt);
      TRY(found);
    }
    if (frames_.empty()) return measure_file(logged_page_size);
    TRY_ASSIGN(const std::uint64_t size, file_->size());
    pages_ =
        std::min(pages_, sqlite::max_pages(size, page_size_, static_cast<std::uint32_t>(frames_.size())));
    return {};
  }

  std::uint32_t page_size() const { return page_size_; }
  std::uint32_t pages() const { return pages_; }

  Result<void> read(Pgno pgno, ByteSpan out) const {
    const auto frame = frames_.find(pgno.value());
    const bool in_wal = frame != frames_.end();
    const std::uint64_t at =
        in_wal ? sqlite::frame_offset(page_size_, frame->second) + sqlite::kWalFrameHeaderSize
               : std::uint64_t{pgno.value() - 1} * page_size_;
    TRY_ASSIGN(const std::size_t n, (in_wal ? wal_ : file_)->read_at(at, out));
    // The WAL may have grown the database beyond the end of the file.
    std::fill(out.begin() + static_cast<std::ptrdiff_t>(n), out.end(), std::byte{0});
    return {};
  }

  Result<Checksum> checksum() const {
    Checksum sum = kEmptyChecksum;
    Bytes page(page_size_);
    const std::uint32_t lock = lock_page(page_size_).value();
    for (std::uint64_t p = 1; p <= pages_; ++p) {
      if (p == lock) continue;
      const Pgno pgno(static_cast<std::uint32_t>(p));
      TRY(read(pgno, page));
      sum = ltx::toggle(sum, ltx::page_checksum(pgno, page));
    }
    return sum;
  }

 private:
  /// Scans a copy with the frame checksums filled in, because a writer may defer them.
  Result<void> find_frames(const File& wal, const std::optional<sqlite::WalIndexHeader>& index) {
    TRY_ASSIGN(const sqlite::WalCut cut, sqlite::find_committed(wal, index ? &*index : nullptr));
    if (cut.empty || cut.complete == 0) return {};
    TRY_ASSIGN(wal_, fs_.open(cut_, {.write = true, .create = true}));
    TRY(wal_->truncate(0));
    TRY(sqlite::copy_committed(wal, cut.header, cut.complete, *wal_));
    page_size_ = cut.header.page_size;
    const sqlite::WalPosition start{cut.header.salts, 0, cut.header.checksum};
    TRY(sqlite::scan_wal(*wal_, cut.header, start, [this](const sqlite::ScannedFrame& frame) -> Result<void> {
      frames_.insert_or_assign(frame.pgno, frame.frame);
      if (frame.commit != 0) pages_ = frame.commit;
      return {};
    }));
    return {};
  }

  Result<void> measure_file(std::uint32_t logged_page_size) {
    const auto format = sqlite::describe_database(*file_, logged_page_size);
    if (format.has_error() && format.error().code == Errc::corrupt)
      return {};  // recovery will quarantine the file
    if (format.has_error()) return format.error();
    page_size_ = format->page_size;
    pages_ = format->file_pages;
    return {};
  }

  FileSystem& fs_;
  const std::string path_;
  const std::string cut_;
  std::unique_ptr<File> file_;
  std::unique_ptr<File> wal_;
  std::unordered_map<std::uint32_t, std::uint32_t> frames_;  ///< page number -> its last frame
  std::uint32_t page_size_ = 0;
  std::uint32_t pages_ = 0;
};

/// A forwarded commit is logged before its client publishes it, so readers may be one commit behind the log.
bool is_logged_state(Database& database, const Checksum& sum) {
  const Pos pos = database.pos();
  if (sum == pos.checksum) return true;
  const auto previous = database.log().position_at(Txid(pos.txid.value() - 1));
  return previous && previous->checksum == sum;
}

Result<void> keep(Store& store, Database& database, const std::optional<sqlite::WalIndexHeader>& index) {
  const std::string& name = database.name();
  TRY_ASSIGN(const bool there, file_exists(store.fs(), store.backing_path(name)));
  if (!there) return {};  // recovery quarantined it and died before it removed the marker
  LastSeen seen(store, name);
  TRY(seen.open(index, database.page_size()));
  if (seen.pages() == 0) return {};
  TRY_ASSIGN(const Checksum sum, seen.checksum());
  if (is_logged_state(database, sum)) return {};
  const EpochNumbers numbers = store.epochs().numbers();
  Diverged lost;
  lost.database = name;
  lost.epoch = database.epoch();
  lost.primary_epoch = numbers.adopted;
  lost.primary = numbers.adopted_from;
  lost.ancestor = database.pos();
  lost.pos = {database.pos().txid.next(), sum};
  const auto read = [&seen](Pgno pgno, ByteSpan out) { return seen.read(pgno, out); };
  const LostAndFound::Content content{seen.page_size(), seen.pages(), read};
  TRY_ASSIGN(const Diverged kept, LostAndFound(store).keep(database, std::move(lost), &content));
  LOG_ERROR(
      "{}: clients committed here after the node had died, while it was a replica. The primary does not have "
      "these commits; they are saved, see {}",
      name, cited_command("sluice repair diverged show {} {}", name, kept.id));
  return {};
}

}  // namespace

Result<bool> has_unlogged_commits(const Store& store, const std::string& name,
                                  const sqlite::WalIndexHeader& index) {
  if (!sqlite::published_by_others(index)) return false;
  TRY_ASSIGN(const bool forwarded, store.markers().exists(Marker::forwarded_commit, name));
  if (forwarded) return false;
  // Commits in a retained WAL date from this node's time as the primary, and are logged.
  TRY_ASSIGN(const auto retained, retained_wal(store, name));
  return !retained ||
         (retained->frames != 0 && (retained->salts != index.salts || retained->frames != index.mx_frame));
}

Result<void> note_unlogged_commits(const Store& store, const std::string& name) {
  return store.markers().write(Marker::unlogged_commits, name, {});
}

Result<void> forget_unlogged_commits(const Store& store, const std::string& name) {
  ignore_error(store.markers().remove_unsynced(Marker::forwarded_commit, name),
               "a stale marker only causes another check");
  return store.markers().remove_unsynced(Marker::unlogged_commits, name);
}

static Result<void> keep_if_unlogged(Store& store, Database& database) {
  const std::string& name = database.name();
  TRY_ASSIGN(const auto index, read_index(store, name));
  TRY_ASSIGN(bool unlogged, store.markers().exists(Marker::unlogged_commits, name));
  if (!unlogged && index) {
    TRY_ASSIGN(unlogged, has_unlogged_commits(store, name, *index));
    // Write the marker first, because later steps may change the files.
    if (unlogged) TRY(note_unlogged_commits(store, name));
  }
  if (!unlogged) {
    ignore_error(store.markers().remove_unsynced(Marker::forwarded_commit, name),
                 "a stale marker only causes another check");
    return {};
  }
  const Result<void> kept = keep(store, database, index);
  if (kept.has_error())
    return with_context(
        "clients of '" + name + "' committed after the node had died, and the commits cannot be kept",
        kept.error());
  return {};
}

Result<void> keep_unlogged_commits(Store& store) {
  for (const auto& database : store.list()) {
    if (!database->deleted())
      TRY(quarantine_on_failure(store, database->name(), keep_if_unlogged(store, *database)));
  }
  return {};
}

}  // namespace sluice::storage
