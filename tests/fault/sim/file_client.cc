#include "tests/fault/sim/file_client.h"

#include <unistd.h>

#include "fuse/tree_quorum.h"
#include "storage/store.h"
#include "tests/fault/sim/scheduler.h"

namespace sluice::sim {
namespace {

using namespace std::chrono_literals;
using fuse::NameChange;
using fuse::Publication;
using Kind = FileCall::Kind;
using State = storage::TrackedFile::State;
using TreeAccess = fuse::TreeAccess;

std::map<ino_t, FileClient*> clients;  ///< by the root of the backing tree

NameChange change_of(const FileCall& call) {
  using To = NameChange::Kind;
  static const std::map<Kind, To> kinds{
      {Kind::create, To::create},   {Kind::open, To::refresh}, {Kind::mkdir, To::mkdir},
      {Kind::symlink, To::symlink}, {Kind::link, To::link},    {Kind::rename, To::rename},
      {Kind::unlink, To::unlink},   {Kind::rmdir, To::rmdir},  {Kind::chmod, To::chmod}};
  return {.kind = kinds.at(call.kind), .path = call.path, .new_path = call.other, .mode = call.mode};
}

}  // namespace

FileClient::FileClient(const fuse::MountOptions& options, fuse::ObserverSwitch& observers,
                       const bool& holds_back)
    : store_(*options.store),
      table_(store_.files()),
      observers_(observers),
      forwards_(options.serves_locks),
      write_wait_(options.write_wait),
      holds_back_(holds_back),
      publisher_([this] { publish_changed_files(); }) {
  if (struct stat st{}; ::stat(options.backing_dir.c_str(), &st) == 0) clients[st.st_ino] = this;
}

void FileClient::stop() {
  is_stopped_ = true;
  std::erase_if(clients, [this](const auto& entry) { return entry.second == this; });
  Scheduler::instance().wake(this, true);
  if (publisher_.joinable()) publisher_.join();
}

FileClient* FileClient::of_root(int fd) {
  struct stat st{};
  const auto found = !clients.empty() && ::fstat(fd, &st) == 0 ? clients.find(st.st_ino) : clients.end();
  return found != clients.end() ? found->second : nullptr;
}

int FileClient::call(FileCall& call) {
  switch (call.kind) {
    case Kind::write:
    case Kind::truncate:
      return change_content(call);
    case Kind::fsync:
      return ::fsync(call.fd) != 0 ? errno : publish(handles_.at(call.fd).file, Publication::synced);
    case Kind::close_duplicate:
      return publish(handles_.at(call.fd).file, Publication::closed);
    case Kind::close:
      return close(call.fd);
    default:
      return change_name(call, false);
  }
}

// The node's close does not publish a file that it has created.
int FileClient::own_call(FileCall call) {
  const int err = change_name(call, true);
  handles_.erase(call.fd);
  return err;
}

// ---- names: ForwardedOps, NamespaceOps and TreeChange ----

int FileClient::change_name(FileCall& call, bool is_own) {
  if (const storage::FilePtr file = call.has_two_names() ? table_.find(call.path).file : nullptr)
    if (const int err = publish(file, Publication::closed)) return err;
  const NameChange change = change_of(call);
  const auto attempt = [&] {
    const Use observer(observers_);
    fuse::LockArbiter* const arbiter = forwards_ ? observer->lock_arbiter() : nullptr;
    if (arbiter != nullptr && arbiter->forwards(change)) {
      const int err = holds_back_ ? ENOTCONN : arbiter->forward(change);
      const bool opens = call.kind == Kind::create || call.kind == Kind::open;
      return err == 0 && opens ? open_here(observer, call, false) : err;
    }
    if (observer->tree().access() != TreeAccess::ending || call.kind == Kind::open)
      return change_here(observer, call);
    return forwards_ ? ENOTCONN : EROFS;
  };
  return is_own ? attempt() : wait_for_primary(EROFS, attempt);
}

int FileClient::change_here(const Use& observer, FileCall& call) {
  if (call.kind == Kind::open) return open_here(observer, call, false);
  if (call.kind == Kind::chmod) return chmod_here(observer, call);
  if (call.kind == Kind::rename || call.kind == Kind::unlink || call.kind == Kind::rmdir)
    return move_here(observer, call);
  // A real replica would make a local directory or symbolic link, which the model has no place for.
  if (observer->tree().access() == TreeAccess::read_only) return EROFS;
  if (call.kind == Kind::create) return open_here(observer, call, true);
  const std::string& path = call.kind == Kind::link ? call.other : call.path;
  fuse::TreeQuorum* const quorum = observer->tree().quorum();
  const bool waits = quorum != nullptr && quorum->needs_quorum(path);
  const auto link = [&] { return confined::link(locate(call.path), locate(path)); };
  if (call.kind == Kind::link && table_.find(call.path).file == nullptr) return ENOENT;
  const int err = call.kind == Kind::link    ? table_.link(call.path, path, link)
                  : call.kind == Kind::mkdir ? confined::make_directory(locate(path), call.mode)
                                             : confined::make_symlink(call.other, locate(path));
  if (err != 0) return err;
  observer->tree().entry_changed(path);
  return waits ? quorum->await_manifest({path}) : 0;
}

int FileClient::move_here(const Use& observer, const FileCall& call) {
  const bool renames = call.kind == Kind::rename;
  std::vector<std::string> paths{call.path};
  if (renames) paths.push_back(call.other);
  struct stat st{};
  if (const int err = confined::stat(locate(call.path), st)) return err;
  if (!observer->tree().may_remove(call.path) || !observer->tree().may_remove(paths.back())) return EROFS;
  const auto perform = [&] {
    const confined::Path from = locate(call.path);
    const int err =
        renames
            ? table_.rename(call.path, call.other, [&] { return confined::rename(from, locate(call.other)); })
        : call.kind == Kind::rmdir ? confined::remove_directory(from)
                                   : table_.remove(call.path, [&] { return confined::unlink(from); });
    if (err == 0)
      renames ? observer->tree().entry_moved(call.path, call.other)
              : observer->tree().entry_changed(call.path);
    return err;
  };
  fuse::TreeQuorum* const quorum = observer->tree().quorum();
  if (renames && S_ISDIR(st.st_mode)) {
    fuse::Op op;
    op.kind = fuse::OpKind::rename;
    op.file = op.replaced_kind = fuse::FileKind::directory;
    op.path = call.path;
    op.new_path = call.other;
    op.replaces = confined::stat(locate(call.other), st) == 0;
    op.parked = true;
    const auto observed = [&] { return observer->run(op, perform); };
    return quorum != nullptr ? quorum->run(op, false, observed) : observed();
  }
  const bool waits = quorum != nullptr && quorum->needs_quorum(call.path) &&
                     (quorum->is_replicated(call.path) || quorum->is_replicated(paths.back()));
  if (const int err = perform()) return err;
  return waits ? quorum->await_manifest(paths) : 0;
}

int FileClient::chmod_here(const Use& observer, const FileCall& call) {
  const storage::FileTable::View file = table_.find(call.path);
  if (observer->tree().access() == TreeAccess::read_only && (file.file == nullptr || !may_write(file.file)))
    return EROFS;
  fuse::TreeQuorum* const quorum = observer->tree().quorum();
  const bool waits = quorum != nullptr && quorum->waits_for(call.path, {{}, {}, call.mode});
  if (const int err = confined::chmod(locate(call.path), call.mode)) return err;
  for (const std::string& name : file.file != nullptr ? file.names : std::vector{call.path})
    observer->tree().attributes_changed(name);
  return waits ? quorum->await_manifest({call.path}) : 0;
}

// ---- content: FileOps and OpenNodes ----

int FileClient::open_here(const Use& observer, FileCall& call, bool creates) {
  UniqueFd fd;
  const int flags = creates ? O_RDWR | O_CREAT | O_EXCL : O_RDWR;
  struct stat st{};
  int err = confined::open_regular(locate(call.path), flags, call.mode, fd);
  if (err == 0 && ::fstat(fd.get(), &st) != 0) err = errno;
  const storage::FilePtr file = err == 0 ? table_.track(call.path, st.st_ino, creates) : nullptr;
  if (file == nullptr || !may_write(file)) {
    if (call.kind == Kind::create && !creates) return EIO;  // the primary has made the file
    return err != 0 ? err : file == nullptr ? ESTALE : EROFS;
  }
  if (creates && observer->tree().access() != TreeAccess::read_only) table_.set_state(file, State::changed);
  call.fd = fd.get();
  handles_[call.fd] = {std::move(fd), file};
  call.data.resize(static_cast<std::size_t>(::lseek(call.fd, 0, SEEK_END)));
  return ::pread(call.fd, call.data.data(), call.data.size(), 0) >= 0 ? 0 : errno;
}

int FileClient::change_content(const FileCall& call) {
  const storage::FilePtr file = handles_.at(call.fd).file;
  if (!may_write(file)) return EROFS;
  const auto offset = static_cast<off_t>(call.offset);
  return table_.write(
      file, {call.offset, call.kind == Kind::truncate ? storage::kEndOfFile : call.offset + call.data.size()},
      [&] {
        if (call.kind == Kind::truncate) return ::ftruncate(call.fd, offset) == 0 ? 0 : errno;
        return ::pwrite(call.fd, call.data.data(), call.data.size(), offset) >= 0 ? 0 : errno;
      });
}

// FLUSH, and then RELEASE, which tries once more.
int FileClient::close(int fd) {
  const storage::FilePtr file = handles_.at(fd).file;
  const int err = publish(file, Publication::closed);
  const auto handle = handles_.extract(fd);
  if (descriptor_of(file) >= 0) return err;
  finish_if_no_writer(file);
  if (!is_published(file) && Use(observers_)->files().publish(file, fd, Publication::closed) != 0)
    finish_if_no_writer(file);
  return err;
}

bool FileClient::is_open(const std::string& path) const {
  struct stat st{};
  return confined::stat(locate(path), st) == 0 && std::ranges::any_of(handles_, [&](const auto& entry) {
           return entry.second.file->inode() == st.st_ino;
         });
}

// ---- FilePublisher ----

int FileClient::publish(const storage::FilePtr& file, Publication occasion) {
  return wait_for_primary(EIO, [&] {
    return occasion != Publication::synced && is_published(file) ? 0 : publish_now(file, occasion);
  });
}

// The duplicate stays valid if the application closes the file meanwhile.
int FileClient::publish_now(const storage::FilePtr& file, Publication occasion) {
  const UniqueFd fd(::fcntl(descriptor_of(file), F_DUPFD_CLOEXEC, 0));
  const int err = Use(observers_)->files().publish(file, fd.get(), occasion);
  if (err != 0) finish_if_no_writer(file);
  return err;
}

void FileClient::publish_changed_files() {
  Scheduler& scheduler = Scheduler::instance();
  while (!is_stopped_ && !scheduler.wait(this, scheduler.now() + 500ms))
    for (const storage::FilePtr& file : table_.changed_files(2s))
      (void)publish_now(file, descriptor_of(file) >= 0 ? Publication::periodic : Publication::closed);
}

void FileClient::finish_if_no_writer(const storage::FilePtr& file) {
  if (!file->publication_mutex().try_lock()) return;
  const storage::FileTable::View view = table_.view(file);
  file->publication_mutex().unlock();
  if (view.state == State::publishing && !view.version.is_open && descriptor_of(file) < 0)
    table_.finish_publication(view);
}

bool FileClient::is_published(const storage::FilePtr& file) const {
  if (!file->publication_mutex().try_lock()) return false;
  const storage::FileTable::View view = table_.view(file);
  file->publication_mutex().unlock();
  return !view.needs_publication(false) && view.state != State::discarded;
}

bool FileClient::may_write(const storage::FilePtr& file) const {
  return Use(observers_)->tree().access() != TreeAccess::read_only ||
         (forwards_ && table_.view(file).has_version());
}

int FileClient::descriptor_of(const storage::FilePtr& file) const {
  for (const auto& [fd, handle] : handles_)
    if (handle.file == file) return fd;
  return -1;
}

int FileClient::wait_for_primary(int err, FunctionRef<int()> attempt) const {
  for (const MonotonicTime deadline = deadline_in(write_wait_);; std::this_thread::sleep_for(50ms)) {
    if (const int outcome = attempt(); outcome != ENOTCONN) return outcome;
    if (is_stopped_ || monotonic_now() >= deadline) return err;
  }
}

std::string FileClient::unfinished() const {
  if (const auto problems = table_.problems(); !problems.empty())
    return problems.begin()->first + ": " + problems.begin()->second.message;
  return table_.changed_files().empty() ? "" : "a file is not published";
}

std::vector<std::string> FileClient::reported_files() const {
  std::vector<std::string> paths;
  for (const auto& [path, problem] : table_.problems()) paths.push_back(path);
  return paths;
}

confined::Path FileClient::locate(const std::string& path) const {
  return store_.fs().locate(store_.backing_path(path));
}

}  // namespace sluice::sim
