#include "fuse/capture/renamed_databases.h"

#include <atomic>

#include "base/parallel.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::fuse {

using Coverage = CapturePipeline::Coverage;

// A client can open a database in a renamed directory before the rename has returned. A target without
// content has no clients yet, and is frozen first.
Result<void> RenamedDatabases::begin(const std::shared_ptr<CapturedDatabase>& target) {
  const bool has_stale_side_files =
      target != nullptr && !target->pipeline().database().deleted() &&
      target->leftover_wal().origin() != storage::LeftoverWal::Origin::copied_in;
  if (moves_.empty()) {
    // The marker needs disk space. The kernel locks the directory, so no side file can appear meanwhile.
    const auto may_exist = [this](const char* suffix) {
      return value_or(context_.store.fs().exists(context_.store.backing_path(to_) + suffix), true,
                      "it may exist");
    };
    if (!has_stale_side_files || !(may_exist("-wal") || may_exist("-journal"))) return {};
    TRY_ASSIGN(const bool has_begun, storage::begin_replacement(context_.store, from_, to_));
    if (has_begun) replaced_without_move_ = target;
    return {};
  }
  for (const Move& move : moves_) TRY(move.target->pipeline().check_health());
  TRY(storage::begin_rename(context_.store, from_, to_, has_stale_side_files));
  for (const Move& move : moves_)
    if (move.target->name() != to_) move.target->pipeline().freeze();
  // The manifest shows the new names before it lists the renames of the databases. A replica must get both,
  // or a failover would split a directory, or remove the file that a database was about to replace.
  context_.store.manifest().begin_batch();
  return {};
}

void RenamedDatabases::cancel() {
  context_.store.manifest().end_batch();
  for (const Move& move : moves_) move.target->pipeline().expect_replacement(false);
  if (!moves_.empty() || replaced_without_move_ != nullptr) storage::end_rename(context_.store);
}

void RenamedDatabases::freeze() {
  for (Move& move : moves_) {
    move.coverage = move.source->pipeline().freeze();
    move.target->pipeline().freeze();
  }
  // A client may have emptied a source since begin(). The caller captures such a target from its file.
  const bool had_moves = !moves_.empty();
  std::erase_if(moves_, [](const Move& move) { return move.source->pipeline().database().deleted(); });
  if (had_moves && moves_.empty()) storage::end_rename(context_.store);
}

bool RenamedDatabases::has_side_content(const std::string& name) const {
  const auto exceeds = [&](const char* suffix, std::size_t size) {
    struct stat st{};
    const int err = confined::stat(context_.store.locate(name + suffix), st);
    return err == 0 ? st.st_size > static_cast<off_t>(size) : err != ENOENT && err != ENAMETOOLONG;
  };
  return exceeds("-wal", sqlite::kWalHeaderSize) || exceeds("-journal", 0);
}

// If the source's log lacks some of the file's content, replicas must not show that log's content under the
// new name: it may be a database that its program had only half built. The target is then captured from its
// file, and the rename only keeps the source until that change set has arrived.
storage::Rename RenamedDatabases::describe(const Move& move) const {
  const storage::Database& source = move.source->pipeline().database();
  const storage::Database& target = move.target->pipeline().database();
  if (move.coverage == Coverage::incomplete) {
    const Pos before = target.pos();
    move.target->file_replaced();
    move.target->pipeline().freeze();
    if (target.pos() != before && !target.deleted())
      return {0, source.name(), source.pos().txid, target.name(), target.state()};
  }
  return storage::describe_rename(source, target, context_.options.epoch, context_.store.clock().wall_ms());
}

// I2: no replica may rename its file unless this node's rename survives a power failure.
Result<void> RenamedDatabases::sync_directories() const {
  const std::string parent = parent_directory(context_.store.backing_path(from_));
  TRY(moves_.front().target->pipeline().sync_directories(true));
  return parent == parent_directory(context_.store.backing_path(to_))
             ? Result<void>()
             : context_.store.fs().sync_directory(parent);
}

Result<void> RenamedDatabases::log_move(const Move& move, const storage::Rename& rename,
                                        bool has_merged_wal) const {
  CapturePipeline& target = move.target->pipeline();
  if (rename.is_included_in(target.database().state())) {
    target.expect_replacement(false);
    target.request_sync();
    return move.target->scheduler().capture_and_sync(false);
  }
  const bool is_exact =
      move.coverage == Coverage::file_only && !has_merged_wal && !has_side_content(rename.to);
  TRY(target.file_renamed(rename, storage::page_sums_of(move.source->pipeline().database()), is_exact));
  if (is_exact)
    ignore_error(move.target->scheduler().capture_and_sync(false), "it only removes a rescan marker");
  return {};
}

void RenamedDatabases::log(const storage::ManifestRecorder* recorder, bool has_merged_wal) {
  if (replaced_without_move_ != nullptr) {
    // While the marker exists, the next start would remove the WAL of the new file's clients.
    const Result<void> ended = storage::end_replacement(context_.store, to_);
    if (ended.has_error()) replaced_without_move_->pipeline().reject(ended.error(), true);
  }
  if (moves_.empty()) return context_.store.manifest().end_batch();
  storage::Renames renames;
  for (const Move& move : moves_) {
    // I13: describe() captures such a target, and its owner and mode must reach the replicas first.
    if (move.coverage == Coverage::incomplete && recorder != nullptr)
      recorder->record_attributes(move.target->name());
    renames.push_back(describe(move));
  }
  const Result<void> synced = sync_directories();
  if (synced.has_value() && recorder != nullptr) recorder->record_renames(renames);
  context_.store.manifest().end_batch();
  std::atomic<bool> is_complete{true};
  run_in_parallel(moves_.size(), [&](std::size_t i) {
    const Move& move = moves_[i];
    const Result<void> logged = synced.has_error() ? synced : log_move(move, renames[i], has_merged_wal);
    if (logged.has_value()) {
      move.source->file_removed();
      return;
    }
    is_complete = false;
    // I17: the source's log must not end while the target's lacks the content.
    for (CapturePipeline* const pipeline : {&move.source->pipeline(), &move.target->pipeline()})
      pipeline->stop(with_context("cannot log the rename of " + from_ + " to " + to_, logged.error()));
  });
  if (is_complete) storage::end_rename(context_.store);
}

}  // namespace sluice::fuse
