#include "storage/replica/change_set_applier.h"

#include "base/check.h"
#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "storage/replica/post_check.h"

namespace sluice::storage {

ChangeSetApplier::ChangeSetApplier(ReplicaFiles& files, Checkpointer& checkpointer,
                                   DivergenceTracker& divergence)
    : files_(files),
      checkpointer_(checkpointer),
      divergence_(divergence),
      incoming_(context_.store.fs(), context_.store.tmp_dir() + "/" + escape_name(name_) + ".spool") {}

Result<void> ChangeSetApplier::check_head(const ChangeSetHeader& head) {
  if (const auto pass = divergence_.admit(head.epoch); pass.has_error())
    return with_context(name_ + ": change set", pass.error());
  if (head.pre != files_.logged()) {
    return make_error(Errc::position, fmt::format("{}: change set follows {}, the database is at {}", name_,
                                                  head.pre, files_.logged()));
  }
  if (head.pos.txid <= head.pre.txid || head.length == 0 || !valid_page_size(head.page_size)) {
    return make_error(Errc::corrupt, fmt::format("{}: impossible change set {} of {} bytes, page size {}",
                                                 name_, head.pos.txid, head.length, head.page_size));
  }
  if (health_.failed() && files_.is_open() && head.pos.txid < database_.pos().txid) {
    // The primary is resending its history from the start, but readers have already seen a later state.
    return make_error(Errc::position,
                      fmt::format("{}: its readers must not go back to {}", name_, head.pos.txid));
  }
  return {};
}

// Nothing is logged or visible until the whole image is verified: the new frames lie beyond mxFrame.
Result<void> ChangeSetApplier::append_to_wal() {
  const LatencyTimer timer(context_.options.apply_latency);
  CHECK(incoming_.head().page_size == database_.page_size() && incoming_.head().commit != 0);
  WalWriter& writer = files_.writer();
  const ChangeSetHeader& head = incoming_.head();
  TRY(files_.begin_append(false));
  const auto append = [&]() -> Result<void> {
    TRY(checkpointer_.restart_wal_if_due());
    TRY(decode([&writer](Pgno pgno, ByteView page) { return writer.add(pgno, page); }));
    // Only a commit frame can change the database size.
    if (sums_.empty() && head.commit != database_.page_count()) TRY(add_page_one());
    TRY(writer.reserve());
    MutexLock lock(database_.commit_mutex());
    TRY(check_post(database_, incoming_.head(), sums_, scratch_));
    TRY(writer.seal(head.commit));
    TRY(log_incoming());
    // Point of no return: the change set is logged.
    return health_.fail_on_error(writer.publish(head.pos, head.commit));
  };
  const Result<void> appended = append();
  if (appended.has_error()) {
    writer.cancel();
    return appended;
  }
  CHECK(database_.pos() == head.pos);  // I4: readers see only what the log has
  checkpointer_.after_append();
  return {};
}

Result<void> ChangeSetApplier::add_page_one() {
  Bytes page(incoming_.head().page_size);
  TRY(files_.lock_and_read_page(Pgno(1), page));
  return files_.writer().add(Pgno(1), page);
}

Result<void> ChangeSetApplier::decode(ltx::PageVisitor visit) {
  sums_.clear();
  return incoming_.decode([&](Pgno pgno, ByteView page) -> Result<void> {
    sums_.push_back({pgno, ltx::page_checksum(pgno, page)});
    return visit(pgno, page);
  });
}

Result<void> ChangeSetApplier::verify_and_log(FunctionRef<void()> on_logged) {
  MutexLock lock(database_.commit_mutex());
  TRY(check_post(database_, incoming_.head(), sums_, scratch_));
  TRY(log_incoming());
  on_logged();
  return {};
}

Result<void> ChangeSetApplier::log_incoming() {
  const ChangeSetHeader& head = incoming_.head();
  CHECK(incoming_.active() && head.pre == database_.pos());  // I4
  // I4: a later epoch may have been promised while the change set was arriving.
  TRY_ASSIGN(const auto pass, divergence_.admit(head.epoch));
  ChangeLog& log = database_.log();
  const RecordInfo info{head, head.pre.txid.next()};
  Result<void> logged = log.begin_append();
  if (!logged.has_error()) {
    logged = incoming_.copy_to([&log](ByteView bytes) { return log.append_bytes(bytes); });
    if (logged.has_error()) {
      log.abort_append();
    } else {
      logged = database_.finish_received(info, sums_);
    }
  }
  if (!logged.has_error()) return {};
  const auto last = log.last();
  if (last && last->pos == head.pos)
    health_.fail("the change log has a change set that the page checksums lack");
  return logged;
}

void ChangeSetApplier::finish() {
  incoming_.reset();
  if (sums_.capacity() > 65536) sums_ = std::vector<Database::PageSum>();
}

void ChangeSetApplier::free_buffers() {
  sums_ = std::vector<Database::PageSum>();
  scratch_ = Bytes();
  incoming_.free_buffer();
}

}  // namespace sluice::storage
