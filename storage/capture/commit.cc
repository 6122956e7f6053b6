#include "storage/capture/commit.h"

#include <sys/statvfs.h>

#include "base/log.h"
#include "storage/logged_pages.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

Result<Pos> restart_log(Database& database, const HashedPages& content, const sqlite::WalPosition& wal,
                        Epoch epoch) REQUIRES(database.commit_mutex()) {
  RecordInfo base;
  base.epoch = epoch;
  base.pre = database.pos();
  base.min_txid = base.pre.txid.next();
  base.pos = {base.min_txid, kEmptyChecksum};
  base.page_size = content.page_size;
  base.commit = static_cast<std::uint32_t>(content.pages.size());
  base.timestamp_ms = system_clock().wall_ms();
  base.base = true;
  base.wal = wal;
  for (const Checksum sum : content.pages)
    if (sum != Checksum{}) base.pos.checksum = ltx::toggle(base.pos.checksum, sum);
  base.identity = database.identity_for(base);
  LOG_INFO("{}: the change log starts at {}; replicas are sent a snapshot", database.name(), base.pos);
  TRY(database.rebase(base, [&content](Pgno pgno) { return content.pages[pgno.value() - 1]; }));
  return base.pos;
}

Result<std::optional<Pos>> rebase(Database& database, const CommitInput& input,
                                  const PipelineOptions& options) REQUIRES(database.commit_mutex()) {
  HashedPages content{input.page_size, std::vector<Checksum>(input.commit)};
  const Pgno lock = lock_page(input.page_size);
  for (std::uint64_t p = 1; p <= input.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (pgno == lock) continue;
    TRY_ASSIGN(const ByteView page, input.read(pgno));
    content.pages[p - 1] = ltx::page_checksum(pgno, page);
  }
  TRY_ASSIGN(const Pos pos, restart_log(database, content, input.wal, options.epoch));
  return std::optional(pos);
}

// After a power loss, only the checksums that the log records may be known. If the database checksum proves
// that all other pages are unchanged, their checksums are restored and replicas need no snapshot.
Result<bool> restore_checksums(Database& database, const CommitInput& input)
    REQUIRES(database.commit_mutex()) {
  if (input.page_size != database.page_size()) return false;
  const Pgno lock = lock_page(input.page_size);
  std::vector<Checksum> found(std::size_t{database.page_count()} + 1);
  Checksum total = kEmptyChecksum;
  for (std::uint32_t p = 1; p < found.size(); ++p) {
    const Pgno pgno(p);
    if (pgno == lock) continue;
    Checksum sum = database.checksums().get(pgno);
    if (sum == Checksum{}) {
      if (p > input.commit) return false;
      TRY_ASSIGN(const ByteView page, input.read(pgno));
      sum = ltx::page_checksum(pgno, page);
      found[p] = sum;
    }
    total = ltx::toggle(total, sum);
  }
  if (total != database.pos().checksum) return false;
  for (std::uint32_t p = 1; p < found.size(); ++p) {
    if (found[p] != Checksum{}) TRY(database.checksums().set(Pgno(p), found[p]));
  }
  return true;
}

/// A quarter of the free space. A database below 1 MiB counts as fitting, so that a full disk fails its
/// commit.
std::uint64_t spare_bytes(const std::string& directory) {
  struct statvfs disk{};
  if (::statvfs(directory.c_str(), &disk) != 0) return UINT64_MAX;
  return std::max<std::uint64_t>(disk.f_bavail * disk.f_frsize / 4, 1u << 20);
}

Result<std::optional<Pos>> append_to_log(Database& database, const CommitInput& input,
                                         const PipelineOptions& options, NodeId node, bool is_too_large)
    REQUIRES(database.commit_mutex()) {
  const bool is_branch = database.deleted() && input.commit != 0 && !database.branched_from().empty();
  if (is_branch || is_too_large) return rebase(database, input, options);
  auto made = database.commit(input, options.epoch, node);
  if (made.has_value() || made.error().code != Errc::not_found || input.commit == 0) return made;
  TRY_ASSIGN(const bool restored, restore_checksums(database, input));
  if (restored) return database.commit(input, options.epoch, node);
  return rebase(database, input, options);
}

// A copy in the log must not fill the disk on which a recovery has just placed the database.
bool is_too_large_to_log(const CaptureContext& context, const CommitInput& input) {
  return std::uint64_t{input.commit} * input.page_size >
         std::min(context.options.base_bytes, spare_bytes(context.store.data_dir()));
}

Result<std::optional<Pos>> log_commit(CaptureContext& context, Database& database, const CommitInput& input,
                                      bool is_too_large) NO_THREAD_SAFETY_ANALYSIS {
  // I23: no change set builds on what another program has done to the files.
  if (database.deleted() && input.commit != 0) TRY(context.store.guard().hold(database.name()));
  if (PageSource* const source = database.page_source()) TRY(source->check_files(input));
  if (context.publish_files) context.publish_files();  // I18: no file is behind a commit
  auto made = append_to_log(database, input, context.options, context.store.node_id(), is_too_large);
  if (made.has_value() && *made) context.counters.change_sets.fetch_add(1, std::memory_order_relaxed);
  return made;
}

}  // namespace

Result<void> begin_log_at(CaptureContext& context, Database& database, const HashedPages& content) {
  MutexLock lock(database.commit_mutex());
  CHECK(database.pos().txid == Txid(0));
  TRY(restart_log(database, content, {}, context.options.epoch));
  return {};
}

Result<std::optional<Pos>> commit_or_rebase(CaptureContext& context, Database& database,
                                            const CommitInput& input) {
  return log_commit(context, database, input,
                    database.pos().txid == Txid(0) && is_too_large_to_log(context, input));
}

Result<std::optional<Pos>> commit_unobserved(CaptureContext& context, Database& database, CommitInput input) {
  if (is_too_large_to_log(context, input)) return log_commit(context, database, input, true);
  const OverwrittenPages logged = digest_logged_pages(database, locked_checksums(database));
  const auto has_logged_bytes = [&logged](Pgno pgno, ByteView page) {
    return logged.contains(pgno) && !logged.differs(pgno, page);
  };
  const FunctionRef<bool(Pgno, ByteView)> is_unchanged = has_logged_bytes;
  input.is_unchanged = &is_unchanged;
  return log_commit(context, database, input, false);
}

}  // namespace sluice::storage
