#include "storage/replica/snapshot_installer.h"

#include <algorithm>

#include "base/check.h"
#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/renames.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/replica/replacement.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest_applier.h"

namespace sluice::storage {
namespace {

/// An image under DATA/tmp; deleted unless it was renamed into place.
class TemporaryImage {
 public:
  static Result<TemporaryImage> create(Store& store, const std::string& name, std::uint32_t page_size) {
    const std::string path = store.tmp_dir() + "/" + escape_name(name) + ".image";
    TRY_ASSIGN(ImageFile image, ImageFile::create(store.fs(), path, page_size));
    return TemporaryImage(store.fs(), std::move(image));
  }
  TemporaryImage(TemporaryImage&& other) noexcept : fs_(other.fs_), image_(std::move(other.image_)) {
    other.image_.reset();
  }
  ~TemporaryImage() {
    if (!image_) return;
    const Result<void> removed = unlink_if_exists(*fs_, image_->path());
    if (removed.has_error()) LOG_WARN("{}", removed.error().to_string());
  }
  ImageFile& operator*() { return *image_; }
  ImageFile* operator->() { return &*image_; }

 private:
  TemporaryImage(FileSystem& fs, ImageFile image) : fs_(&fs), image_(std::move(image)) {}

  FileSystem* fs_;
  std::optional<ImageFile> image_;
};

}  // namespace

// ---- change sets that are not a WAL append ----

Result<void> SnapshotInstaller::create_from_incoming() {
  CHECK(database_.deleted() && applier_.incoming().head().commit != 0);
  const ChangeSetHeader head = applier_.incoming().head();
  TRY_ASSIGN(TemporaryImage image, TemporaryImage::create(context_.store, name_, head.page_size));
  TRY(applier_.decode([&image](Pgno pgno, ByteView page) { return image->write(pgno, page); }));
  return log_and_place(*image);
}

// `image` has every page of the database after the incoming change set.
Result<void> SnapshotInstaller::log_and_place(ImageFile& image) {
  const ChangeSetHeader head = applier_.incoming().head();
  const bool replaces = files_.is_open();
  TRY(image.finish(head.commit));
  TRY(announce_new_file());
  TRY(applier_.verify_and_log([this] { files_.set_replacing(true); }));
  // Point of no return: it is logged. If a later step fails, recovery or a snapshot repeats it.
  const auto place = [&]() -> Result<void> {
    TRY(database_.sync());
    TRY(put_in_place(image.path(), head.page_size));
    if (replaces) TRY(remove_snapshots());
    return checkpointer_.record_position();
  };
  TRY(health_.fail_on_error(place()));
  CHECK(files_.is_open() && database_.pos() == head.pos);  // I4
  health_.set_applied(head.pos);
  return {};
}

Result<void> SnapshotInstaller::delete_by_incoming() {
  CHECK(applier_.incoming().head().commit == 0);
  TRY(applier_.decode([](Pgno, ByteView) -> Result<void> { return {}; }));
  TRY(applier_.verify_and_log([this] { files_.set_replacing(true); }));
  return finish_deletion();
}

Result<void> SnapshotInstaller::finish_deletion() {
  const auto remove = [&]() -> Result<void> {
    TRY(database_.sync());
    // A client's forwarded unlink may be waiting for this node's acknowledgement. It holds the inode lock,
    // which can block a running checkpoint and thereby the following steps.
    context_.options.listener->on_progress(name_);
    TRY(remove_files());
    return checkpointer_.record_position();
  };
  TRY(health_.fail_on_error(remove()));
  CHECK(!files_.is_open() && database_.deleted());
  health_.set_applied(database_.pos());
  return {};
}

Result<void> SnapshotInstaller::replace_by_incoming() {
  TRY(ManifestApplier(context_.placement()).prepare_overwrite(name_, applier_.incoming().head()));
  Result<void> replaced = replace_pages_by_incoming();
  ManifestApplier(context_.placement()).database_arrived(name_);
  return replaced;
}

Result<void> SnapshotInstaller::replace_pages_by_incoming() {
  CHECK(files_.is_open() && !database_.deleted());
  const ChangeSetHeader head = applier_.incoming().head();
  TRY_ASSIGN(TemporaryImage image, TemporaryImage::create(context_.store, name_, head.page_size));
  std::vector<Pgno> received;  // ascending, as in every LTX image
  TRY(applier_.decode([&](Pgno pgno, ByteView page) {
    received.push_back(pgno);
    return image->write(pgno, page);
  }));
  TRY(image->flush());
  const auto present = [&](Pgno pgno) { return std::binary_search(received.begin(), received.end(), pgno); };
  const auto read = [&](Pgno pgno, ByteSpan out) {
    return present(pgno) ? image->read(pgno, out) : local_.read_verified(pgno, out);
  };
  if (head.identity != database_.identity() &&
      !(may_keep_descriptors(head) &&
        readers_can_follow(head.page_size, head.commit, read).value_or(false))) {
    TRY(copy_local_pages(head.page_size, head.commit, present,
                         [&](Pgno pgno, ByteView page) { return image->write(pgno, page); }));
    return log_and_place(*image);
  }
  Bytes page_one(present(Pgno(1)) ? head.page_size : 0);
  if (!page_one.empty()) TRY(image->read(Pgno(1), page_one));
  TRY(wal_switch_.prepare(page_one));
  if (head.page_size == database_.page_size()) return applier_.append_to_wal();
  const auto replaced = replace_content(*image, head.commit, [&]() -> Result<void> {
    TRY(applier_.verify_and_log([this] { files_.set_replacing(true); }));
    // Decision 0001: durable in the log before the database file is touched.
    return health_.fail_on_error(database_.sync());
  });
  TRY(replaced);
  if (!*replaced) return log_and_place(*image);
  health_.set_applied(head.pos);
  return checkpointer_.record_position();
}

Result<void> SnapshotInstaller::install_incoming() {
  const ChangeSetHeader head = applier_.incoming().head();
  TRY_ASSIGN(auto snapshot, SnapshotFiles::create(context_.store.fs(), install_directory(context_.store),
                                                  escape_name(name_), head.page_size));
  TRY(applier_.decode([&](Pgno pgno, ByteView page) { return snapshot->add(pgno, page); }));
  return install(snapshot, head);
}

// ---- renames ----

Result<bool> SnapshotInstaller::move_from(SnapshotInstaller& source, const Rename& rename) {
  CHECK(database_.deleted() && !files_.is_open() && source.files_.logged() == rename.source());
  if (!source.checkpointer_.try_run(Checkpointer::Record::now)) return false;
  TRY_ASSIGN(const bool is_complete, is_recorded(context_.store, source.database_));
  if (!is_complete) return false;
  TRY(divergence_.save_diverged());  // I8
  const Placement placement = context_.placement();
  TRY(placement.prepare_move(source.name_, name_, rename.first.page_size));
  const PageSums sums = page_sums_of(source.database_);
  {
    TRY_ASSIGN(const auto pass, divergence_.admit(rename.first.epoch));  // I4
    {
      MutexLock checkpoint_lock(checkpointer_.mutex());
      MutexLock lock(database_.commit_mutex());
      files_.set_replacing(true);
      // Point of no return. After a crash, recover_renames() does the rest.
      TRY(health_.fail_on_error(log_target(database_, rename, sums)));
    }
    TRY(health_.fail_on_error(source.log_deletion(rename)));
  }
  // After an error, the source keeps its file until recovery has moved it.
  const Result<void> moved = placement.move(source.name_, name_);
  TRY(health_.fail_on_error(source.health_.fail_on_error(moved)));
  if (const Result<void> deleted = source.finish_deletion(); deleted.has_error())
    LOG_WARN("{}: {}", source.name_, deleted.error().message);  // it has failed, and asks for a snapshot
  TRY(health_.fail_on_error(files_.open()));
  divergence_.snapshot_installed();
  health_.set_applied(rename.first.pos);
  return true;
}

Result<void> SnapshotInstaller::log_deletion(const Rename& rename) {
  MutexLock checkpoint_lock(checkpointer_.mutex());
  if (files_.is_open()) files_.set_blocked(true);  // no checkpoint may record a position of the old file
  MutexLock lock(database_.commit_mutex());
  files_.set_replacing(true);
  return health_.fail_on_error(log_source(database_, rename, context_.store.node_id()));
}

Result<void> SnapshotInstaller::delete_source(const Rename& rename) {
  const std::uint64_t failures_before = health_.failures();
  {
    TRY_ASSIGN(const auto pass, divergence_.admit(rename.first.epoch));  // I4
    TRY(log_deletion(rename));
  }
  TRY(finish_deletion());
  health_.clear_failure(failures_before);
  return {};
}

// ---- snapshots ----

Result<void> SnapshotInstaller::install(std::unique_ptr<SnapshotFiles>& owned, const DatabaseState& end) {
  SnapshotFiles& snapshot = *owned;
  if (const auto pass = divergence_.admit(end.epoch); pass.has_error()) return pass.error();  // I4
  if (end.pos.txid == Txid(0)) return make_error(Errc::corrupt, "has no position");
  const std::uint64_t failures_before = health_.failures();
  Result<void> installed;
  if (end.commit == 0) {
    TRY(divergence_.save_diverged());  // I8
    installed = install_deletion(snapshot, end);
  } else {
    if (end.page_size != snapshot.image().page_size())
      return make_error(Errc::corrupt, "page size changed at the end");
    TRY(complete_snapshot(snapshot, end));
    TRY(divergence_.save_diverged());  // I8
    TRY_ASSIGN(bool new_file, needs_new_file(snapshot, end));
    if (!new_file) {
      TRY(ManifestApplier(context_.placement()).prepare_overwrite(name_, end));
      new_file = !may_keep_descriptors(end);  // the file has the permissions of its next content only now
    }
    if (!new_file) {
      Bytes page_one(snapshot.collected(Pgno(1)) != Checksum{} ? end.page_size : 0);
      if (!page_one.empty()) TRY(snapshot.image().read(Pgno(1), page_one));
      TRY(wal_switch_.prepare(page_one));
    }
    const bool append = files_.accepts_appends() && files_.writer().view().page_size == end.page_size;
    installed = new_file ? install_as_new(snapshot, end)
                : append ? install_by_append(owned, end)
                         : install_by_replacement(snapshot, end);
  }
  if (installed.has_error()) return installed;
  CHECK(database_.pos() == end.pos && database_.page_count() == end.commit);  // I3
  ManifestApplier(context_.placement()).database_arrived(name_);
  divergence_.snapshot_installed();
  files_.has_private_wal() ? health_.await_snapshot(end.pos) : health_.set_applied(end.pos);
  health_.clear_failure(failures_before);
  if (files_.is_open()) checkpointer_.after_append();
  return {};
}

Result<bool> SnapshotInstaller::needs_new_file(SnapshotFiles& snapshot, const DatabaseState& end) {
  TRY_ASSIGN(const bool unfinished, context_.store.markers().exists(Marker::new_file, name_));
  if (unfinished || !files_.is_open()) return true;
  if (context_.store.guard().examine(name_) == BackingGuard::Finding::replaced) return true;  // I23
  const auto read = [&](Pgno pgno, ByteSpan out) {
    return snapshot.collected(pgno) != Checksum{} ? snapshot.image().read(pgno, out)
                                                  : local_.read_verified(pgno, out);
  };
  const bool same_history = end.identity == database_.identity() && !divergence_.has_diverged();
  return !readers_can_follow(end.page_size, end.commit, read).value_or(same_history);
}

// Verifies that the received pages, plus the local pages that the primary left out, are the content at
// end.pos. Copies nothing: an image that lacks pages is marked partial.
Result<void> SnapshotInstaller::complete_snapshot(SnapshotFiles& snapshot, const DatabaseState& end) {
  const bool local = local_.usable(end.page_size);
  const std::uint32_t lock = lock_page(end.page_size).value();
  const auto sum_of = [&](Pgno pgno) -> Checksum {
    const Checksum sum = snapshot.collected(pgno);
    return sum == Checksum{} && local ? local_.stored(pgno) : sum;
  };
  Checksum total = kEmptyChecksum;
  bool partial = false;
  for (std::uint64_t p = 1; p <= end.commit; ++p) {
    if (p == lock) continue;
    const Pgno pgno(static_cast<std::uint32_t>(p));
    Checksum sum = sum_of(pgno);
    if (sum == Checksum{} && local) sum = local_.compute(pgno);
    if (sum == Checksum{})
      return make_error(Errc::corrupt, fmt::format("lacks page {} of {}", p, end.commit));
    partial = partial || snapshot.collected(pgno) == Checksum{};
    total = ltx::toggle(total, sum);
  }
  if (total != end.pos.checksum) {
    return make_error(Errc::corrupt, fmt::format("has checksum {}, not {}", to_hex(total.value()),
                                                 to_hex(end.pos.checksum.value())));
  }
  return partial ? snapshot.make_partial(end.commit, sum_of) : Result<void>();
}

// Adds the local pages that are so far only in the WAL to a partial image. Crash recovery can then rebuild
// the snapshot from the database file and the image alone.
Result<void> SnapshotInstaller::carry_over(SnapshotFiles& snapshot, const DatabaseState& end) {
  CHECK(snapshot.partial());
  const WalWriter::View view = files_.writer().view();
  TRY_ASSIGN(const sqlite::CheckpointInfo info, files_.index().checkpoint_info());
  Bytes page(end.page_size);
  for (std::uint32_t frame = info.backfilled + 1; frame <= view.header.mx_frame; ++frame) {
    const Pgno pgno(files_.index().page_of(frame));
    if (pgno == Pgno(0) || pgno.value() > end.commit || snapshot.collected(pgno) != Checksum{}) continue;
    TRY(files_.lock_and_read_page(pgno, page));
    if (ltx::page_checksum(pgno, page) != snapshot.sum(pgno)) {
      health_.fail(fmt::format("page {} in the WAL does not match its checksum", pgno));
      return make_error(Errc::corrupt, fmt::format("page {} in the WAL is damaged", pgno));
    }
    TRY(snapshot.add(pgno, page));
  }
  const Result<void> synced = sync_data(files_.live().database(), name_);
  if (synced.has_error()) health_.fail_sync(synced.error());  // the kernel has dropped the unwritten pages
  return synced;
}

Result<void> SnapshotInstaller::rebase(SnapshotFiles& snapshot, const DatabaseState& end) {
  RecordInfo base = base_record(end);
  if (!valid_page_size(base.page_size)) base.page_size = 4096;  // a deletion needs none
  // After an error, the log and the checksums may each be at the old or the new position.
  return health_.fail_on_error(database_.rebase(base, [&](Pgno pgno) { return snapshot.sum(pgno); }));
}

Result<void> SnapshotInstaller::install_as_new(SnapshotFiles& snapshot, const DatabaseState& end) {
  if (snapshot.partial()) {
    const auto present = [&](Pgno pgno) { return snapshot.collected(pgno) != Checksum{}; };
    TRY(copy_local_pages(end.page_size, end.commit, present,
                         [&](Pgno pgno, ByteView page) { return snapshot.add(pgno, page); }));
    snapshot.make_whole();
  }
  TRY(announce_new_file());
  TRY_ASSIGN(auto admitted, divergence_.admit(end.epoch));  // I4: until the log has it
  std::optional<EpochStore::Pass> pass(std::move(admitted));
  const auto steps = [&]() -> Result<void> {
    {
      MutexLock checkpoint_lock(checkpointer_.mutex());
      // Point of no return. After a crash, recovery installs it again; after an error, the next snapshot
      // replaces the marker.
      TRY(mark_snapshot(snapshot, end));
      if (files_.is_open()) files_.set_blocked(true);  // no checkpoint may record the old file's position
      MutexLock lock(database_.commit_mutex());
      files_.set_replacing(true);
      TRY(rebase(snapshot, end));
    }
    pass.reset();
    TRY(put_in_place(snapshot.image().path(), end.page_size));
    return snapshot.remove();
  };
  return health_.fail_on_error(steps());
}

// Needs the checkpoint mutex: there is only one install marker, and a checkpoint that finishes backfilling
// the previous snapshot removes it.
Result<void> SnapshotInstaller::mark_snapshot(SnapshotFiles& snapshot, const DatabaseState& end) {
  TRY(health_.fail_on_error(snapshot.mark(end)));  // after an error the marker may or may not exist
  checkpointer_.set_pending_snapshot(nullptr);     // its marker has been replaced
  return {};
}

// Readers see the snapshot as one more transaction. Until it is backfilled, the install marker makes crash
// recovery install it again.
Result<void> SnapshotInstaller::install_by_append(std::unique_ptr<SnapshotFiles>& owned,
                                                  const DatabaseState& end) {
  SnapshotFiles& snapshot = *owned;
  if (snapshot.partial()) {
    // The less is left in the WAL, the less has to be carried over.
    if (const auto result = checkpointer_.run(Checkpointer::Record::if_due); result.has_error())
      return result.error();
    if (health_.failed()) return make_error(Errc::io, "the content became unusable");
  }
  WalWriter& writer = files_.writer();
  // Another process's frames can be adopted only if every page is rewritten.
  TRY(files_.begin_append(!snapshot.partial()));
  const auto append = [&]() -> Result<void> {
    TRY(checkpointer_.restart_wal_if_due());
    TRY(add_differing_pages(snapshot, end));
    TRY(writer.reserve());
    TRY(writer.seal(end.commit));
    MutexLock checkpoint_lock(checkpointer_.mutex());
    if (snapshot.partial()) TRY(carry_over(snapshot, end));
    TRY_ASSIGN(const auto pass, divergence_.admit(end.epoch));  // I4
    TRY(mark_snapshot(snapshot, end));
    MutexLock lock(database_.commit_mutex());
    TRY(rebase(snapshot, end));
    TRY(health_.fail_on_error(writer.publish(end.pos, end.commit)));
    snapshot.note_shown();
    checkpointer_.set_pending_snapshot(std::move(owned));
    return {};
  };
  const Result<void> appended = append();
  if (appended.has_error()) writer.cancel();
  return appended;
}

Result<void> SnapshotInstaller::add_differing_pages(SnapshotFiles& snapshot, const DatabaseState& end) {
  WalWriter& writer = files_.writer();
  const bool all = health_.failed();
  Bytes page(end.page_size);
  Bytes own(end.page_size);
  const std::uint32_t lock = lock_page(end.page_size).value();
  for (std::uint64_t p = 1; p <= end.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    const Checksum collected = p == lock ? Checksum{} : snapshot.collected(pgno);
    // Only a commit frame can change the database size, so page 1 is always written.
    if (collected == Checksum{} && p != 1) continue;
    TRY(collected != Checksum{} ? snapshot.image().read(pgno, page) : files_.lock_and_read_page(pgno, page));
    const bool is_same = p != 1 && !all && local_.stored(pgno) == collected &&
                         files_.lock_and_read_page(pgno, own).has_value() && own == page;
    if (!is_same) TRY(writer.add(pgno, page));
  }
  return {};
}

Result<void> SnapshotInstaller::install_by_replacement(SnapshotFiles& snapshot, const DatabaseState& end) {
  const auto prepare = [&]() REQUIRES(checkpointer_.mutex()) -> Result<void> {
    TRY_ASSIGN(const auto pass, divergence_.admit(end.epoch));  // I4
    TRY(mark_snapshot(snapshot, end));
    MutexLock lock(database_.commit_mutex());
    TRY(rebase(snapshot, end));
    files_.set_replacing(true);
    return {};
  };
  TRY_ASSIGN(const bool replaced, replace_content(snapshot.image(), end.commit, prepare));
  return replaced ? snapshot.remove() : install_as_new(snapshot, end);
}

// Removes the files first. After a crash in between, recovery notices that they are missing and requests
// another snapshot.
Result<void> SnapshotInstaller::install_deletion(SnapshotFiles& snapshot, const DatabaseState& end) {
  TRY_ASSIGN(const auto pass, divergence_.admit(end.epoch));  // I4
  {
    MutexLock lock(database_.commit_mutex());
    files_.set_replacing(true);
  }
  const auto steps = [&]() -> Result<void> {
    // A rename whose move has failed has logged the deletion, but left the files.
    if (!database_.deleted() || files_.is_open() || files_.idle()) TRY(remove_files());
    MutexLock checkpoint_lock(checkpointer_.mutex());
    MutexLock lock(database_.commit_mutex());
    return rebase(snapshot, end);
  };
  return health_.fail_on_error(steps());
}

// ---- after a hot restart ----

Result<std::unique_ptr<SnapshotFiles>> SnapshotInstaller::open_marked() {
  return SnapshotFiles::open_marked(context_.store.fs(), install_directory(context_.store),
                                    escape_name(name_));
}

Result<bool> SnapshotInstaller::resume_new_file() {
  const MarkerStore& markers = context_.store.markers();
  TRY_ASSIGN(const bool unfinished, markers.exists(Marker::new_file, name_));
  if (!unfinished) return false;
  if (context_.options.locked != nullptr) context_.options.locked->remove(name_);
  TRY(context_.access.supersede(name_, [] { return Result<void>(); }));
  TRY_ASSIGN(const bool retained, markers.exists(Marker::retained_wal, name_));
  if (retained) TRY(context_.placement().quarantine(name_, "unfit"));  // the log cannot complete the file
  TRY(markers.remove(Marker::retained_wal, name_));
  context_.placement().forget_all(name_);
  return true;
}

Result<void> SnapshotInstaller::resume_replacement() {
  CHECK(files_.blocked());  // so replace_content() has the locks already
  TRY_ASSIGN(auto owned, open_marked());
  if (!owned || owned->partial() || !owned->has_image()) return {};
  const DatabaseState end = owned->end();
  if (database_.pos() != end.pos && database_.log().position_at(end.pos.txid) == end.pos)
    return {};  // the marker belongs to an earlier snapshot
  const std::uint64_t failures_before = health_.failures();
  SnapshotFiles& snapshot = *owned;
  TRY(replace_content(snapshot.image(), end.commit, [&]() {
    MutexLock lock(database_.commit_mutex());
    return rebase(snapshot, end);
  }));
  TRY(snapshot.remove());
  LOG_INFO("{}: finished the installation of the snapshot at {}", name_, end.pos);
  health_.set_applied(end.pos);
  health_.clear_failure(failures_before);
  return {};
}

// With an install marker, the content is the snapshot plus the log after it, however far the previous process
// got. Unlike crash recovery, this shows it to the connected readers as one more transaction.
Result<bool> SnapshotInstaller::resume_append() {
  TRY_ASSIGN(auto owned, open_marked());
  if (!owned) return false;
  const DatabaseState end = owned->end();
  SnapshotFiles& snapshot = *owned;
  const Pos pos = database_.pos();
  const bool superseded = pos != end.pos && database_.log().position_at(end.pos.txid) == end.pos;
  TRY_ASSIGN(const bool shown, snapshot.is_shown());
  TRY_ASSIGN(const bool visible, superseded || shown ? Result<bool>(true) : is_visible(snapshot));
  if (!visible) {
    LOG_INFO("{}: finishing the installation of the snapshot at {}", name_, end.pos);
    TRY(add_collected_pages(snapshot));
  }
  MutexLock checkpoint_lock(checkpointer_.mutex());
  MutexLock lock(database_.commit_mutex());
  if (!superseded && database_.checksums().state().checkpoint != end.pos) TRY(rebase(snapshot, end));
  if (!visible) {
    TRY(files_.writer().seal(end.commit));
    TRY(files_.writer().publish(end.pos, end.commit));
  } else if (!superseded) {
    files_.writer().note_position(end.pos, end.commit);
  }
  if (!shown) snapshot.note_shown();
  checkpointer_.set_pending_snapshot(std::move(owned));
  return !superseded;
}

Result<bool> SnapshotInstaller::is_visible(SnapshotFiles& snapshot) {
  const DatabaseState& end = snapshot.end();
  const WalWriter::View view = files_.writer().view();
  if (view.header.page_count != end.commit || view.page_size != end.page_size) return false;
  Bytes page(end.page_size);
  Bytes received(end.page_size);
  for (std::uint64_t p = 1; p <= end.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (snapshot.collected(pgno) == Checksum{}) continue;
    TRY(files_.lock_and_read_page(pgno, page));
    if (ltx::page_checksum(pgno, page) != snapshot.collected(pgno)) return false;
    if (!snapshot.has_image()) continue;
    TRY(snapshot.image().read(pgno, received));
    if (page != received) return false;
  }
  return true;
}

Result<void> SnapshotInstaller::add_collected_pages(SnapshotFiles& snapshot) {
  const DatabaseState& end = snapshot.end();
  if (!snapshot.has_image()) return make_error(Errc::corrupt, "the pages of a snapshot are missing");
  if (files_.writer().view().page_size != end.page_size)
    return make_error(Errc::corrupt, "a snapshot changes the page size");
  Bytes page(end.page_size);
  for (std::uint64_t p = 1; p <= end.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (snapshot.collected(pgno) == Checksum{}) continue;
    TRY(snapshot.image().read(pgno, page));
    if (ltx::page_checksum(pgno, page) != snapshot.collected(pgno)) {
      return make_error(Errc::corrupt, fmt::format("page {} of a snapshot is damaged", pgno));
    }
    TRY(files_.writer().add(pgno, page));
  }
  return files_.writer().reserve();
}

// ---- shared steps ----

// A descriptor keeps the rights that it got from the database that had the name at that time. It must not
// carry them over to another database, whose permissions the file already has (I13).
bool SnapshotInstaller::may_keep_descriptors(const DatabaseState& next) const {
  return next.identity == database_.identity() || context_.access.clients_have_rights(name_, nullptr);
}

// I11: tells whether cached schemas are safe with the content that `read` supplies. Returns nullopt if either
// schema is encrypted or damaged.
std::optional<bool> SnapshotInstaller::readers_can_follow(std::uint32_t page_size, std::uint32_t pages,
                                                          sqlite::ReadPage read) {
  // Connections would keep the former content's WAL, and thereby store WAL mode again (decision 0029).
  Bytes page_one(page_size);
  if (context_.store.options().keep_rollback_mode && !files_.has_private_wal() &&
      read(Pgno(1), page_one).has_value() && sqlite::is_rollback_database(page_one))
    return false;
  const auto read_local = [this](Pgno pgno, ByteSpan out) { return local_.read_verified(pgno, out); };
  const auto before = sqlite::read_schema_version(database_.page_size(), database_.page_count(), read_local);
  const auto after = sqlite::read_schema_version(page_size, pages, read);
  if (before.has_error() || after.has_error()) return std::nullopt;
  return sqlite::can_follow(*before, *after);
}

Result<void> SnapshotInstaller::copy_local_pages(std::uint32_t page_size, std::uint32_t pages,
                                                 FunctionRef<bool(Pgno)> present, ltx::PageVisitor add) {
  Bytes page(page_size);
  for (std::uint64_t p = 1; p <= pages; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (pgno == lock_page(page_size) || present(pgno)) continue;
    if (const Result<void> read = local_.read_verified(pgno, page); read.has_error())
      return make_error(Errc::corrupt, read.error().message);  // makes the replica resynchronise
    TRY(add(pgno, page));
  }
  return {};
}

// Without the marker, a hot restart or the next snapshot would show the logged content to the old file's
// clients. It needs no sync, because no client survives a reboot.
Result<void> SnapshotInstaller::announce_new_file() {
  if (!files_.is_open()) return {};
  return context_.store.markers().create_unsynced(Marker::new_file, name_);
}

Result<void> SnapshotInstaller::put_in_place(const std::string& image, std::uint32_t page_size) {
  if (files_.is_open()) {
    // The old locks stay until their clients are fenced, but they do not protect the new file.
    if (context_.options.locked != nullptr) context_.options.locked->remove(name_);
    const Result<void> replaced = context_.placement().replace(name_, image, page_size);
    files_.close();
    TRY(replaced);
    checkpointer_.forget_file();
  } else {
    files_.close();
    context_.options.listener->on_progress(name_);  // its creator may be waiting for a quorum with this node
    TRY_ASSIGN(bool placed, context_.placement().put_if_absent(name_, image, page_size));
    if (!placed) {
      TRY_ASSIGN(placed, fill_empty_file(image));
    }
    if (!placed) TRY(context_.placement().put(name_, image, page_size));
  }
  const MarkerStore& markers = context_.store.markers();
  checkpointer_.set_wal_retained(false);
  TRY(markers.remove(Marker::retained_wal, name_));
  TRY(markers.remove_unsynced(Marker::new_file, name_));
  return files_.is_open() ? Result<void>() : files_.open();
}

// I11: SQLite creates an empty file for a missing database, and its connection sees only that file. Returns
// false if there is none, or if a client keeps it locked.
Result<bool> SnapshotInstaller::fill_empty_file(const std::string& image) {
  constexpr int kEmptyFileWaitMs = 1000;
  FileSystem& fs = context_.store.fs();
  const std::string path = context_.store.backing_path(name_);
  struct stat st{};
  if (confined::stat_regular(fs.locate(path), st) != 0 || st.st_size != 0 || st.st_nlink != 1) return false;
  const Placement placement = context_.placement();
  TRY_ASSIGN(const bool journal, fs.exists(path + "-journal"));
  if (journal && !placement.has_client_journal(name_)) return false;
  const bool for_client = context_.options.listener->awaits_commit(name_, database_.pos());
  auto live = LiveFiles::open(context_.access, name_, LiveFiles::Lookup::direct);
  if (live.has_error() || (!for_client && (*live)->lock_exclusive(kEmptyFileWaitMs).has_error()))
    return false;
  // I18: the manifest may already list this empty file as the database's successor. The deletion of the
  // database must then create the file again, instead of finding it in place.
  context_.store.files().forget(name_);
  const auto fill = [&]() -> Result<void> {
    if (journal && !for_client) TRY(placement.drop_journal(name_));
    TRY((*live)->resize_for_backfill(std::uint64_t{database_.page_count()} * database_.page_size()));
    TRY(placement.fill(name_, image, for_client));
    TRY(placement.remove_wal(name_));
    return for_client ? Result<void>() : placement.reset_side_files(name_, database_.page_size());
  };
  if (const Result<void> filled = fill(); filled.has_error()) {
    LOG_WARN("{}: cannot fill the empty file: {}; replacing it", name_, filled.error().message);
    TRY(context_.placement().remove(name_));
    return false;
  }
  // The clients have writable descriptors, so they stay locked out until the write locks are held. A shared
  // WAL needs SHARED, so it has to wait for the end of the creator's transaction.
  TRY(for_client ? files_.attach_privately(std::move(*live)) : files_.attach(std::move(*live)));
  TRY(files_.live().downgrade());
  return true;
}

Result<void> SnapshotInstaller::remove_files() {
  const Result<void> removed = context_.placement().remove(name_);
  // Close even after an error: the open files may be unlinked, and must not receive a snapshot.
  files_.close();
  TRY(removed);
  checkpointer_.forget_file();
  return remove_snapshots();
}

Result<void> SnapshotInstaller::remove_snapshots() {
  MutexLock lock(checkpointer_.mutex());
  checkpointer_.set_pending_snapshot(nullptr);
  return SnapshotFiles::clean(context_.store.fs(), install_directory(context_.store), escape_name(name_),
                              true);
}

// `prepare` logs the change. It runs under the checkpoint mutex, once readers are locked out. Returns false
// if a client keeps its lock, as any reader can. Quorum commits would fail, so the caller installs a new
// file.
Result<bool> SnapshotInstaller::replace_content(ImageFile& image, std::uint32_t commit, const auto& prepare) {
  MutexLock checkpoint_lock(checkpointer_.mutex());
  Replacement replacement(files_.live(), files_.index(), files_.writer(), files_.blocked());
  if (const Result<void> locked = replacement.lock(context_.options.exclusive_wait_ms); locked.has_error()) {
    if (locked.error().code != Errc::busy) return locked.error();
    LOG_WARN("{}: fencing the connections, which delay replication: {}", name_, locked.error().message);
    return false;
  }
  const Result<void> prepared = prepare();
  if (prepared.has_error()) {
    if (!files_.blocked()) replacement.unlock();
    return prepared.error();
  }
  // Point of no return: the log or the marker has it. After an error, readers get BUSY until a snapshot
  // arrives.
  files_.set_blocked(true);
  const auto write = [&] { return replacement.write(image, commit); };
  TRY(health_.fail_on_error(files_.has_private_wal() ? context_.access.advance_change_counter(name_, write)
                                                     : write()));
  {
    MutexLock lock(database_.commit_mutex());
    TRY(health_.fail_on_error(replacement.publish(commit, database_.pos())));
    files_.set_replacing(false);
  }
  files_.set_blocked(false);
  replacement.unlock();
  return true;
}

}  // namespace sluice::storage
