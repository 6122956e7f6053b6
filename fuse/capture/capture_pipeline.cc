#include "fuse/capture/capture_pipeline.h"

#include <fcntl.h>

#include "base/log.h"
#include "storage/recovery/file_set.h"

namespace sluice::fuse {

CapturePipeline::CapturePipeline(CaptureContext& context, std::shared_ptr<storage::Database> database)
    : counted_(PipelineCount::enter(context.pipelines)),
      context_(context),
      database_(std::move(database)),
      mutex_(database_->commit_mutex()),
      uses_quorum_(context.options.quorum != nullptr && context.options.quorum->needs_quorum(name())),
      files_(context.store.fs(), name(), context.store.backing_path(name())),
      ahead_(context.ahead_bytes, context.options.ahead_bytes, context.counters.pages_ahead),
      rescans_(context.store.markers(), name()),
      format_(context, *database_, files_, rescans_),
      wal_(context, *database_, files_, rescans_, format_, ahead_),
      journal_(context, *database_, files_, rescans_, format_, durability_),
      classifier_(context, *database_, files_, rescans_, format_, wal_, journal_) {
  MutexLock lock(mutex_);
  database_->set_page_source(this);
}

CapturePipeline::~CapturePipeline() {
  MutexLock lock(mutex_);
  if (database_->page_source() == this) database_->set_page_source(nullptr);
}

Result<void> CapturePipeline::check_health() const {
  return failed() ? make_error(Errc::io, failure_) : Result<void>();
}

Error CapturePipeline::fail(Error error, Health next) {
  CHECK(next != Health::ok);
  if (health_ != Health::rejected) health_ = next;
  failure_ = error.message;
  database_->set_fault(error.message);
  LOG_ERROR("{}: stopped: {}; fix the cause and restart the node", name(), error.message);
  return error;
}

// After a failed sync, the kernel marks the unwritten pages as clean. A second sync would succeed, and the
// next start would read the pages from the cache.
Error CapturePipeline::fail_sync(Error error) {
  if (failed()) return error;
  const Result<void> marked = context_.store.markers().create(storage::Marker::sync_failed, name());
  if (marked.has_error()) LOG_ERROR("{}: {}", name(), marked.error().message);
  error.message += "; recent writes may not be on the disk (see the kernel's log)";
  return fail(std::move(error));
}

Result<void> CapturePipeline::open_files() {
  TRY_ASSIGN(const auto file, files_.open(""));
  TRY_ASSIGN(const auto wal, files_.open("-wal"));
  TRY_ASSIGN(const auto shm, files_.open("-shm"));
  MutexLock lock(mutex_);
  files_.set_database(file);
  wal_.set_wal(file != nullptr ? wal : nullptr);  // I3: a WAL without its database file has no content
  // In this order, a client that connects meanwhile is noticed either here or by CapturedDatabase::opened().
  files_.set_shm_state(ShmState::absent);
  if (shm != nullptr && !context_.is_closed(name() + "-shm")) files_.set_shm_state(ShmState::present);
  durability_.reset_wal();
  durability_.file_changed();
  durability_.names_changed();
  durability_.ancestors_changed();
  return {};
}

void CapturePipeline::open_index() {
  storage::MountAccess* access = context_.access.load();
  std::uint64_t generation = 0;
  {
    MutexLock lock(mutex_);
    if (access == nullptr || !files_.needs_index()) return;
    generation = files_.shm_generation();
  }
  auto backing = files_.open("-shm");
  auto probe = access->open(name() + "-shm", O_RDWR);
  if (probe.has_error() && probe.error().code != Errc::not_found && !context_.stopping.load())
    LOG_WARN("{}: cannot open its -shm: {}", name(), probe.error().message);
  if (backing.has_error() || *backing == nullptr || probe.has_error()) return;
  if (!access->passthrough()) *backing = nullptr;
  auto file = uses_quorum_ ? access->open_for_locks(name(), O_RDONLY) : Result<UniqueFd>(UniqueFd());
  auto locks = access->serves_locks() ? access->open_for_locks(name() + "-shm", O_RDONLY) : UniqueFd();
  if (file.has_error() || locks.has_error()) return;
  auto view =
      std::make_shared<const ShmView>(*backing, std::move(*probe), std::move(*file), std::move(*locks));
  MutexLock lock(mutex_);
  // If the -shm was removed or replaced meanwhile, the view would probe the locks of the old inode.
  if (generation == files_.shm_generation() && files_.needs_index()) files_.set_index(std::move(view));
}

// A client that writes the WAL has finished its writes to the file, and its frames build on them.
bool CapturePipeline::has_commits_after_unjournaled() {
  if (files_.wal() == nullptr || journal_.is_active() || !journal_.dirty().any()) return false;
  const auto work = wal_.has_work();
  return work.has_value() && *work && sqlite::read_wal_header(*files_.wal()).has_value();
}

Result<void> CapturePipeline::capture(Step step) {
  if (has_commits_after_unjournaled()) rescans_.set(Rescan::replaced);
  Result<void> captured = capture_replacement();
  if (captured.has_value()) captured = step(wal_, journal_);
  if (captured.has_error()) persist_rescan();
  track_publication();
  return captured;
}

// Neither the backup nor the holder of a write token may build on a position that readers may never see.
void CapturePipeline::track_publication() {
  const bool ahead = wal_.is_ahead_of_readers();
  if (ahead != std::exchange(was_ahead_, ahead)) ahead ? mark_tentative() : confirm(database_->pos().txid);
}

// A replacement comes before any newer change. Applied to the old file, that change would produce a database
// that never existed.
Result<void> CapturePipeline::capture_replacement() {
  if (!rescans_.has(Rescan::replaced)) return {};
  TRY(files_.database() == nullptr ? capture_deletion() : rescan_file_set());
  rescans_.clear(Rescan::replaced);
  return {};
}

// I3: reads the files as a new connection would. SQLite keeps a journal complete at all times, so this is
// also correct during a client's transaction.
Result<void> CapturePipeline::rescan_file_set() {
  TRY_ASSIGN(const auto wal, files_.open("-wal"));
  TRY_ASSIGN(const auto view, storage::rolled_back_view(context_.store, files_.path(), database_.get()));
  wal_.set_wal(wal);
  wal_.forget();
  durability_.reset_wal();
  files_.set_rolled_back_view(view);
  if (view != nullptr) journal_.adopt_hot_journal();
  TRY(rescan("its files were replaced"));
  if (view == nullptr) {
    journal_.clear_dirty();
    if (journal_.is_hot()) journal_.finish();
  }
  release_committed();
  return {};
}

// The content can differ from the position: SQLite overwrites free pages without journaling them, and a
// commit is logged before its journal ends.
Result<void> CapturePipeline::capture_through_journal() {
  TRY_ASSIGN(const auto view, storage::rolled_back_view(context_.store, files_.path(), database_.get()));
  files_.set_rolled_back_view(view);
  const bool beside_wal = files_.wal() != nullptr && journal_.dirty().any();
  Result<void> captured = beside_wal ? rescan("it has both a journal and a WAL") : journal_.capture_view();
  if (captured.has_error()) {
    files_.set_rolled_back_view(nullptr);
    return captured;
  }
  if (view == nullptr) {
    journal_.finish();
    acknowledged_.rolling_back = false;
  }
  release_committed();
  return {};
}

// The position holds committed content only, and depends on every member of the file set (I2).
void CapturePipeline::release_committed() {
  durability_.file_changed();
  durability_.journal_ended();
  durability_.names_changed();
  if (journal_.is_active()) acknowledged_.pos = database_->pos();  // the rollback needs no quorum
  (void)database_->log().release_hold();
}

void CapturePipeline::mark_external_change() {
  if (files_.database() == nullptr) return;  // the arrival of the file starts the comparison
  rescans_.set(Rescan::replaced);
  rescans_.set(Rescan::unjournaled);  // keeps the marker until the program has finished
  persist_rescan();
}

bool CapturePipeline::waits_for_writers() {
  if (!rescans_.has(Rescan::unjournaled) || !context_.writers.has_database(name())) return false;
  if (files_.liveness() == Liveness::dead) return true;
  const auto work = wal_.has_work();  // a connected client's commits do not wait
  return work.has_value() && !*work;
}

Result<void> CapturePipeline::gate(Trigger trigger) {
  if (files_.wal() == nullptr) return {};
  TRY(capture([trigger](WalCapture& wal, JournalCapture&) { return wal.capture(trigger); }));
  return flush_log();
}

Result<void> CapturePipeline::prepare_journal_commit() {
  database_->log().hold(database_->pos().txid.next());
  files_.set_rolled_back_view(nullptr);
  TRY(wal_.has_logged_frames() ? rescan("it has both a journal and a WAL") : journal_.capture());
  return flush_log();
}

Result<void> CapturePipeline::flush_log() {
  if (database_->log().released() >= database_->pos().txid) return {};
  const auto flushed = database_->log().flush();
  return flushed.has_error() ? fail(flushed.error()) : Result<void>();
}

Result<void> CapturePipeline::mark_unjournaled() {
  TRY(rescans_.create_marker());
  rescans_.set(Rescan::unjournaled);
  if (database_->page_count() == 0) return {};  // a file that is being copied in needs no warning
  const bool first = database_->set_warning(
      "written without a journal that protects it (journal_mode MEMORY or OFF, or a program that is not "
      "SQLite): a crash in the middle of such a write can damage it");
  if (first) LOG_WARN("{}: {}", name(), database_->warning());
  return {};
}

Result<void> CapturePipeline::capture_unjournaled() {
  if (!journal_.is_active() && journal_.dirty().any()) {
    // A WAL or a hot journal hides pages of the file, so the dirty pages are enough only without them.
    for (const char* suffix : {"-wal", "-journal"}) {
      TRY_ASSIGN(const auto side, files_.open(suffix));
      if (side == nullptr) continue;
      TRY_ASSIGN(const bool content,
                 sqlite::journal_has_content(*side));  // a WAL's first byte is not zero either
      if (content) rescans_.set(Rescan::replaced);
    }
  }
  TRY(capture_replacement());
  if (journal_.is_active()) return {};
  TRY(journal_.capture());
  journal_.clear_dirty();
  return {};
}

Result<void> CapturePipeline::capture_deletion() NO_THREAD_SAFETY_ANALYSIS {  // mutex_ is the commit lock
  format_.file_removed();
  if (database_->page_count() == 0) return {};
  const auto none = [](Pgno) -> Result<ByteView> {
    return make_error(Errc::internal, "a deletion has no pages");
  };
  const storage::CommitInput input{database_->page_size(), 0, {}, none, none, {}};
  TRY(database_->commit(input, context_.options.epoch, context_.store.node_id()));
  return {};
}

Result<void> CapturePipeline::rescan(std::string_view why) {
  Result<void> compared = wal_.rescan(why);
  if (compared.has_error() && compared.error().code == Errc::unsupported)
    return {};  // format_ has reported it
  durability_.captured_from_file();
  return compared;
}

void CapturePipeline::persist_rescan(bool always) {
  if (!always && (!rescans_.needs_full_rescan() || failed())) return;
  const Result<void> marked = rescans_.create_marker();
  if (!marked.has_error()) return;
  LOG_ERROR("{}: {}; the next start will compare all databases", name(), marked.error().message);
  context_.store.mark_files_untrusted();
}

bool CapturePipeline::marker_is_obsolete() const {
  return rescans_.has_marker() && !rescans_.has_uncaptured_writes() && !journal_.is_active();
}

std::optional<sqlite::WalPosition> CapturePipeline::logged_frames() const {
  return wal_.has_logged_frames() ? std::optional(wal_.logged_position()) : std::nullopt;
}

bool CapturePipeline::needs_sync() {
  return database_->log().released() < database_->pos().txid || marker_is_obsolete();
}

bool CapturePipeline::is_durable() {
  MutexLock lock(mutex_);
  return failed() || has_uncaptured_journal() || (durability_.is_durable(logged_frames()) && !needs_sync());
}

// SQLite syncs the directory after creating and syncing a journal or WAL, but after a removal only with
// synchronous=EXTRA. A power loss can therefore bring back a journal, which SQLite rolls back, or lose a WAL.
Result<void> CapturePipeline::sync_directories(bool ancestors) {
  const std::string root = context_.store.fs_dir();
  for (std::string path = parent_directory(files_.path());; path = parent_directory(path)) {
    const Result<void> synced = context_.store.fs().sync_directory(path);
    if (synced.has_error() && synced.error().code != Errc::not_found)
      return synced;  // it may have been moved
    if (!ancestors || path.size() <= root.size()) return {};
  }
}

Result<void> CapturePipeline::make_durable() {
  // I2: the kernel reports a failed write-back once per descriptor. Of two concurrent syncs, one would get
  // the error while the other succeeded and released the change sets.
  MutexLock syncing(sync_mutex_);
  DurabilityTracker::Plan plan;
  std::shared_ptr<File> wal;
  std::shared_ptr<File> file;
  Txid captured;  // other threads can capture more during the syncs
  bool remove_marker = false;
  {
    MutexLock lock(mutex_);
    TRY(check_health());
    captured = database_->pos().txid;
    plan = durability_.plan(logged_frames());
    if (plan.wal) wal = files_.wal();
    if (plan.file) file = files_.database();
    plan.file = file != nullptr;
    remove_marker = marker_is_obsolete();
  }
  const Result<void> files = [&]() -> Result<void> {
    if (wal != nullptr) TRY(wal->sync_data());
    if (file != nullptr) TRY(file->sync_data());
    if (plan.journal) {
      TRY_ASSIGN(const auto journal, files_.open("-journal"));
      if (journal != nullptr) TRY(journal->sync_data());
    }
    return plan.names || plan.ancestors ? sync_directories(plan.ancestors) : Result<void>();
  }();
  // A client's sync may have failed meanwhile.
  const Result<void> log = files.has_error() || failed() ? files : database_->sync(captured);
  MutexLock lock(mutex_);
  if (files.has_error()) return fail_sync(files.error());
  TRY(check_health());
  if (log.has_error()) return fail(log.error());
  const bool captured_more = database_->pos().txid != captured;
  durability_.complete(plan, captured_more);
  // A deletion that was logged during the syncs needs the marker until it is durable itself.
  if (captured_more && database_->deleted()) remove_marker = false;
  return remove_marker && marker_is_obsolete() ? rescans_.remove_marker() : Result<void>();
}

Result<void> CapturePipeline::mark_durable() {
  MutexLock lock(mutex_);
  TRY(check_health());
  durability_.complete_all(wal_.logged_position());
  database_->log().note_durable(database_->pos().txid);
  return marker_is_obsolete() ? rescans_.remove_marker() : Result<void>();
}

Result<void> CapturePipeline::read_page(Pgno pgno, ByteSpan out) {
  if (rescans_.has(Rescan::replaced))
    return make_error(Errc::busy, name() + ": its files are being replaced");
  if (files_.has_rolled_back_view() || !journal_.dirty().contains(pgno)) return wal_.read_page(pgno, out);
  return make_error(Errc::busy,
                    fmt::format("{}: page {} belongs to an open transaction", name(), pgno.value()));
}

}  // namespace sluice::fuse
