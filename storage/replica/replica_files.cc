#include "storage/replica/replica_files.h"

#include "base/check.h"
#include "base/log.h"
#include "storage/sqlite/checksum_vfs.h"

namespace sluice::storage {

bool ReplicaFiles::can_transition(State from, State to) {
  switch (to) {
    case State::closed:
      return true;
    case State::open:
      return from != State::open;
    case State::idle:
      return from == State::closed || from == State::open;
    case State::blocked:
      return from != State::idle;
  }
  return false;
}

void ReplicaFiles::transition(State to) {
  CHECK(can_transition(state_, to));
  CHECK(is_open() == (to == State::open || to == State::blocked));
  state_ = to;
  has_private_wal_ = is_open() && live().has_private_wal();
}

Result<void> ReplicaFiles::open() {
  TRY_ASSIGN(auto files, LiveFiles::open(context_.access, name_, LiveFiles::Lookup::direct));
  TRY(files->lock_shared(kReplicaLockWaitMs));
  TRY(attach(std::move(files)));
  return live().downgrade();
}

Result<void> ReplicaFiles::attach(std::unique_ptr<LiveFiles> files) {
  if (context_.placement().stays_without_wal(name_)) return attach_privately(std::move(files));
  TRY(files->open_wal_as_writer(database_.page_size(), kReplicaLockWaitMs));
  files->unlock_rest(true);
  if (!context_.options.hold_write_locks) files->unlock(sqlite::ShmLock::checkpoint, 1);
  return attach_writer(std::move(files));
}

Result<void> ReplicaFiles::attach_privately(std::unique_ptr<LiveFiles> files) {
  TRY(files->open_private_wal(context_.store.tmp_dir() + "/" + escape_name(name_) + ".frames",
                              database_.page_size()));
  return attach_writer(std::move(files));
}

Result<void> ReplicaFiles::attach_writer(std::unique_ptr<LiveFiles> files) {
  CHECK(!is_open());
  auto opened = std::make_unique<OpenFiles>(std::move(files));
  TRY_ASSIGN(opened->index, LiveIndex::create(*opened->files, context_.wal_index_process));
  TRY_ASSIGN(opened->writer,
             WalWriter::attach(*opened->files, *opened->index, database_.page_size(), database_.page_count(),
                               database_.pos(), context_.writer_options(context_.options.hold_write_locks)));
  if (opened->writer->adopted_frames() && !health_.failed())
    health_.fail("its WAL has frames that another process wrote");
  persist_locks(*opened->files, *opened->writer);
  activate(std::move(opened), State::open);
  return {};
}

void ReplicaFiles::activate(std::unique_ptr<OpenFiles> files, State state) {
  CHECK(files->index != nullptr && files->writer != nullptr);
  {
    MutexLock checkpoint_lock(checkpoint_mutex_);
    MutexLock commit_lock(database_.commit_mutex());
    open_ = std::move(files);
    transition(state);
    idle_file_.reset();
    replacing_ = state == State::blocked;
    database_.set_page_source(this);
  }
  open_databases_->used(this);
  if (context_.allows_idle()) open_databases_->evict_one(this);
}

void ReplicaFiles::start_idle() {
  CHECK(context_.allows_idle());  // only the locks of open files stop writable connections
  MutexLock checkpoint_lock(checkpoint_mutex_);
  MutexLock commit_lock(database_.commit_mutex());
  transition(State::idle);
  replacing_ = false;
  database_.set_page_source(this);
}

Result<void> ReplicaFiles::reopen_if_idle() {
  if (!idle()) return {};
  auto files = LiveFiles::open(context_.access, name_, LiveFiles::Lookup::direct);
  if (files.has_error() && files.error().code == Errc::not_found) {
    health_.fail("its file is gone");
    close();
    return {};
  }
  TRY(files);
  TRY((*files)->lock_shared(kReplicaLockWaitMs));
  return attach(std::move(*files));
}

void ReplicaFiles::close() {
  MutexLock checkpoint_lock(checkpoint_mutex_);
  MutexLock commit_lock(database_.commit_mutex());
  // If the files are closed already, the context may no longer exist.
  if (is_open() && context_.options.locked != nullptr) context_.options.locked->remove(name_);
  if (database_.page_source() == this) database_.set_page_source(nullptr);
  open_.reset();
  transition(State::closed);
  idle_file_.reset();
  open_databases_->closed(this);
}

std::unique_ptr<LiveFiles> ReplicaFiles::release(State next) {
  CHECK(is_open());
  std::unique_ptr<OpenFiles> released;
  {
    MutexLock lock(database_.commit_mutex());
    released = std::move(open_);
    transition(next);
  }
  return std::move(released->files);
}

void ReplicaFiles::persist_locks(LiveFiles& files, const WalWriter& wal_writer) {
  const bool held = wal_writer.holds_write_locks();
  files.retain_locks(held);
  if (held && context_.options.locked != nullptr) context_.options.locked->add(name_);
}

Result<void> ReplicaFiles::hold_write_locks(int wait_ms) {
  if (writer().holds_write_locks() && !writer().lends_write_lock()) return {};
  MutexLock checkpoint_lock(checkpoint_mutex_);
  auto holder = WalWriter::resume(live(), index(), {true, wait_ms});
  if (holder.has_error()) {
    live().unlock(sqlite::ShmLock::write, writer().holds_write_locks() ? 1 : 2);
    return std::move(holder).error();
  }
  (*holder)->note_position(database_.pos(), database_.page_count());
  (*holder)->cancel();
  MutexLock commit_lock(database_.commit_mutex());
  open_->writer.swap(*holder);
  return {};
}

Result<void> ReplicaFiles::begin_append(bool adopt) {
  CHECK(is_open());
  Result<void> begun = writer().begin(adopt);
  if (begun.has_error() && begun.error().code == Errc::internal) health_.fail(begun.error().message);
  return begun;
}

// The caller holds the commit lock, so the published content is the content at the logged position.
// PageSource cannot name that lock in an annotation.
Result<void> ReplicaFiles::read_page(Pgno pgno, ByteSpan out) NO_THREAD_SAFETY_ANALYSIS {
  if (idle() && !health_.failed()) return read_while_idle(pgno, out);
  if (!is_open() || replacing_ || health_.failed()) {
    return make_error(Errc::busy, name_ + ": the content is being replaced");
  }
  const WalWriter::View view = writer().view();
  if (out.size() != view.page_size || pgno == Pgno(0) || pgno.value() > view.header.page_count) {
    return make_error(Errc::invalid_argument,
                      fmt::format("{}: no page {} of {} bytes", name_, pgno, out.size()));
  }
  // A frame stays valid until the WAL restarts, which needs the commit lock.
  if (const std::uint32_t frame = open_->frames.find(index(), view.header, pgno); frame != 0) {
    const std::uint64_t at = sqlite::frame_offset(view.page_size, frame) + sqlite::kWalFrameHeaderSize;
    TRY(read_full(live().wal(), at, out, live().wal_name()));
    // A client wrote the frame if this node was the primary or had the write token.
    sqlite::match_logged_page(pgno, out, database_.checksums().get(pgno));
    return {};
  }
  return read_full(live().database(), std::uint64_t{pgno.value() - 1} * view.page_size, out, name_);
}

Result<void> ReplicaFiles::lock_and_read_page(Pgno pgno, ByteSpan out) {
  MutexLock lock(database_.commit_mutex());
  return read_page(pgno, out);
}

Result<void> ReplicaFiles::read_while_idle(Pgno pgno, ByteSpan out) {
  if (out.size() != database_.page_size() || pgno == Pgno(0) || pgno.value() > database_.page_count()) {
    return make_error(Errc::invalid_argument,
                      fmt::format("{}: no page {} of {} bytes", name_, pgno, out.size()));
  }
  if (!idle_file_) {
    TRY_ASSIGN(idle_file_, context_.store.fs().open(context_.store.backing_path(name_), {}));
  }
  TRY_ASSIGN(const std::size_t n, idle_file_->read_at(std::uint64_t{pgno.value() - 1} * out.size(), out));
  if (n != out.size())
    return make_error(Errc::corrupt, fmt::format("{}: the file ends before page {}", name_, pgno));
  return {};
}

}  // namespace sluice::storage
