#include "tests/fault/sim/kernel.h"

#include <linux/fs.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstring>

#include "base/check.h"
#include "base/confined.h"
#include "fuse/protocol.h"

namespace sluice::sim {

struct Kernel::Inode {
  struct Name {
    InodePtr inode;  ///< nullptr if the name is known to be absent
    Time valid_until{};
  };

  std::uint64_t node = 0;
  std::uint64_t lookups = 0;
  fuse_attr attr{};
  Time valid_until{};         ///< of `attr`
  std::uint64_t version = 0;  ///< see Kernel::version_
  bool is_bad = false;        ///< its type has changed
  UniqueFd locks{};
  // For a directory:
  std::map<std::string, Name> names{};
  std::weak_ptr<Inode> parent{};
  int holders = 0;  ///< of its lock; -1 for an exclusive one
};

namespace {

constexpr std::uint64_t kInitRequest = 2;

template <class T>
std::string wire(const T& value) {
  return {reinterpret_cast<const char*>(&value), sizeof value};
}

template <class T>
T from_wire(const std::string& bytes, std::size_t offset = 0) {
  T value{};
  CHECK(offset <= bytes.size());
  std::memcpy(&value, bytes.data() + offset, std::min(sizeof value, bytes.size() - offset));
  return value;
}

Time expiry(std::uint64_t seconds, std::uint32_t nanoseconds) {
  return Scheduler::instance().now() + std::chrono::seconds(seconds) + Time(nanoseconds);
}

bool is_before(Time time) {
  return Scheduler::instance().now() < time;
}

bool has_other_type(const Kernel::Inode& inode, const fuse_attr& attr) {
  return ((inode.attr.mode ^ attr.mode) & S_IFMT) != 0;
}

UniqueFd reopen(int fd) {
  UniqueFd copy(::open(confined::descriptor_path(fd).c_str(), O_RDWR));
  return copy ? std::move(copy) : UniqueFd(::open(confined::descriptor_path(fd).c_str(), O_RDONLY));
}

mode_t without_umask(mode_t mode) {
  const mode_t mask = ::umask(0);
  ::umask(mask);
  return mode & ~mask & 07777;
}

/// retry_estale(): the second attempt trusts no cached name.
int with_retry(FunctionRef<int(bool revalidates)> attempt) {
  const int err = attempt(false);
  return err == ESTALE ? attempt(true) : err;
}

}  // namespace

/// i_rwsem. A request holds it until its reply, so that the invalidation of a name waits for that reply.
class Kernel::DirectoryLock {
 public:
  DirectoryLock(InodePtr directory, bool is_exclusive) : directory_(std::move(directory)) {
    if (directory_ == nullptr) return;
    while (is_exclusive ? directory_->holders != 0 : directory_->holders < 0)
      Scheduler::instance().wait(directory_.get(), kNever);
    directory_->holders += is_exclusive ? -1 : 1;
  }
  ~DirectoryLock() {
    if (directory_ == nullptr) return;
    directory_->holders = std::max(directory_->holders - 1, 0);
    Scheduler::instance().wake(directory_.get(), true);
  }

 private:
  const InodePtr directory_;
};

thread_local pid_t Kernel::client = 0;

// ---- the connection ----

Kernel::Kernel(dev_t device) : device_(device), root_(std::make_shared<Inode>(Inode{FUSE_ROOT_ID})) {
  root_->attr.mode = S_IFDIR;
  inodes_[FUSE_ROOT_ID] = root_;
  fuse_init_in init{};
  init.major = FUSE_KERNEL_VERSION;
  init.minor = FUSE_KERNEL_MINOR_VERSION;
  init.flags = FUSE_ASYNC_READ | FUSE_POSIX_LOCKS | FUSE_ATOMIC_O_TRUNC | FUSE_BIG_WRITES | FUSE_FLOCK_LOCKS |
               FUSE_PARALLEL_DIROPS | FUSE_MAX_PAGES | FUSE_NO_OPENDIR_SUPPORT | FUSE_EXPLICIT_INVAL_DATA |
               FUSE_INIT_EXT;
  init.flags2 = fuse::protocol::kInitPassthrough2;
  send(FUSE_INIT, 0, wire(init));
}

std::shared_ptr<Kernel::Reply> Kernel::send(fuse_opcode opcode, std::uint64_t node, const std::string& body) {
  if (is_aborted_) return std::make_shared<Reply>(Reply{ENOTCONN, {}, true});
  fuse_in_header header{};
  header.len = static_cast<std::uint32_t>(sizeof header + body.size());
  header.opcode = opcode;
  header.unique = unique_ += 2;
  header.nodeid = node;
  if (opcode != FUSE_RELEASE && opcode != FUSE_FORGET)
    header.pid = static_cast<std::uint32_t>(client != 0 ? client : ::gettid());
  requests_.push_back(wire(header) + body);
  Scheduler::instance().wake(&requests_, false);
  return opcode == FUSE_FORGET ? nullptr : awaited_[unique_] = std::make_shared<Reply>();
}

Kernel::Reply Kernel::ask(fuse_opcode opcode, const Inode& inode, const std::string& body) {
  if (inode.is_bad) return {EIO};
  const std::shared_ptr<Reply> reply = send(opcode, inode.node, body);
  while (!reply->has_arrived) Scheduler::instance().wait(reply.get(), kNever);
  return *reply;
}

std::string Kernel::next_request() {
  while (requests_.empty() && !is_aborted_) Scheduler::instance().wait(&requests_, kNever);
  if (is_aborted_) return {};
  std::string request = std::move(requests_.front());
  requests_.pop_front();
  return request;
}

int Kernel::deliver(const std::string& message) {
  const auto header = from_wire<fuse_out_header>(message);
  std::string body = message.substr(sizeof header);
  if (is_aborted_) return header.unique == 0 ? ENODEV : ENOENT;
  if (header.unique == 0) return notify(header.error, body);
  const auto awaited = awaited_.extract(header.unique);
  CHECK(!awaited.empty());  // each request gets one reply
  if (header.unique == kInitRequest) features_ = from_wire<fuse_init_out>(body).flags;
  *awaited.mapped() = {-header.error, std::move(body), true};
  Scheduler::instance().wake(awaited.mapped().get(), true);
  return 0;
}

int Kernel::notify(int code, const std::string& body) {
  const auto known = inodes_.find(from_wire<std::uint64_t>(body));  // every notification begins with its node
  const InodePtr inode = known != inodes_.end() ? known->second.lock() : nullptr;
  if (inode == nullptr) return ENOENT;
  if (code == FUSE_NOTIFY_INVAL_INODE) invalidate_attributes(*inode);
  if (code != FUSE_NOTIFY_INVAL_ENTRY) return 0;
  const DirectoryLock lock(inode, true);
  if (inode->names.erase(body.c_str() + sizeof(fuse_notify_inval_entry_out)) == 0) return ENOENT;
  invalidate_attributes(*inode);
  return 0;
}

int Kernel::add_backing_file(int fd) {
  backing_files_[++backing_ids_] = reopen(fd);
  return backing_ids_;
}

void Kernel::abort() {
  is_aborted_ = true;
  for (const auto& [unique, reply] : std::exchange(awaited_, {})) {
    *reply = {ECONNABORTED, {}, true};
    Scheduler::instance().wake(reply.get(), true);
  }
  Scheduler::instance().wake(&requests_, true);
}

// ---- inodes and attributes ----

// fuse_iget(). `asked_at` is version_ before the request, whose attributes an invalidation may have
// overtaken.
Kernel::InodePtr Kernel::inode_for(const fuse_entry_out& entry, std::uint64_t asked_at) {
  InodePtr inode = inodes_[entry.nodeid].lock();
  if (inode != nullptr && has_other_type(*inode, entry.attr)) inode->is_bad = true;
  if (inode == nullptr || inode->is_bad) {
    inode = InodePtr(new Inode{entry.nodeid}, [this](Inode* unused) {
      send(FUSE_FORGET, unused->node, wire(fuse_forget_in{unused->lookups}));
      delete unused;
    });
    inodes_[entry.nodeid] = inode;
  }
  ++inode->lookups;
  if (inode->version > asked_at) return inode;
  inode->attr = entry.attr;
  inode->valid_until = expiry(entry.attr_valid, entry.attr_valid_nsec);
  inode->version = ++version_;
  return inode;
}

// d_splice_alias(): a directory has only one name.
Kernel::InodePtr Kernel::enter(const Place& place, const fuse_entry_out& entry, std::uint64_t asked_at) {
  const InodePtr inode = entry.nodeid != 0 ? inode_for(entry, asked_at) : nullptr;
  if (inode != nullptr && S_ISDIR(inode->attr.mode)) {
    if (const InodePtr parent = std::exchange(inode->parent, place.directory).lock())
      std::erase_if(parent->names, [&](const auto& name) { return name.second.inode == inode; });
  }
  place.directory->names[place.name] = {inode, expiry(entry.entry_valid, entry.entry_valid_nsec)};
  return inode;
}

void Kernel::invalidate_attributes(Inode& inode) {
  inode.valid_until = {};
  inode.version = ++version_;
}

// Sends GETATTR if the attributes have expired. With default_permissions, each check of a right does this.
int Kernel::refresh(Inode& inode, const File* file, fuse_attr* fresh) {
  if (inode.is_bad) return EIO;
  if (fresh != nullptr) *fresh = inode.attr;
  if (is_before(inode.valid_until)) return 0;
  const std::uint64_t asked_at = version_;
  const fuse_getattr_in request{file != nullptr ? FUSE_GETATTR_FH : 0u, 0,
                                file != nullptr ? file->handle : 0};
  const Reply reply = ask(FUSE_GETATTR, inode, wire(request));
  if (reply.error != 0) return reply.error;
  const auto out = from_wire<fuse_attr_out>(reply.body);
  if (has_other_type(inode, out.attr)) inode.is_bad = true;
  if (inode.is_bad) return EIO;
  if (fresh != nullptr) *fresh = out.attr;
  if (inode.version > asked_at) return 0;
  inode.attr = out.attr;
  inode.valid_until = expiry(out.attr_valid, out.attr_valid_nsec);
  inode.version = ++version_;
  return 0;
}

int Kernel::stat(Inode& inode, struct stat& st) {
  fuse_attr attr{};
  if (const int err = refresh(inode, nullptr, &attr)) return err;
  st = {};
  st.st_dev = device_;
  st.st_ino = attr.ino;
  st.st_mode = attr.mode;
  st.st_nlink = attr.nlink;
  st.st_uid = attr.uid;
  st.st_gid = attr.gid;
  st.st_size = static_cast<off_t>(attr.size);
  st.st_blksize = attr.blksize;
  st.st_mtim = {static_cast<time_t>(attr.mtime), attr.mtimensec};
  return 0;
}

int Kernel::setattr(Inode& inode, const fuse_setattr_in& change) {
  fuse_setattr_in request = change;
  request.mode |= inode.attr.mode & S_IFMT;
  const Reply reply = ask(FUSE_SETATTR, inode, wire(request));
  if (reply.error != 0) return reply.error;
  const auto out = from_wire<fuse_attr_out>(reply.body);
  inode.attr = out.attr;
  inode.valid_until = expiry(out.attr_valid, out.attr_valid_nsec);
  inode.version = ++version_;
  return 0;
}

void Kernel::shrink(Inode& directory) {
  std::erase_if(directory.names, [this](const auto& name) {
    const InodePtr& inode = name.second.inode;
    if (inode != nullptr) shrink(*inode);
    return inode == nullptr || (inode.use_count() == 1 && inode->names.empty());
  });
}

// ---- paths ----

// fuse_dentry_revalidate(), and then lookup_slow() unless the cached name is right.
int Kernel::look_up(const Place& place, bool revalidates, bool is_locked, InodePtr& found) {
  auto& names = place.directory->names;
  if (const auto cached = names.find(place.name); cached != names.end()) {
    found = cached->second.inode;
    const bool is_bad = found != nullptr && found->is_bad;
    if (!is_bad && !revalidates && is_before(cached->second.valid_until)) return found ? 0 : ENOENT;
    if (!is_bad && found != nullptr) {
      const std::uint64_t asked_at = version_;
      const Reply reply = ask(FUSE_LOOKUP, *place.directory, place.name + '\0');
      const auto entry = from_wire<fuse_entry_out>(reply.body);
      if (entry.nodeid == found->node && !has_other_type(*found, entry.attr)) {
        if (const auto still = names.find(place.name); still != names.end() && still->second.inode == found)
          still->second.valid_until = expiry(entry.entry_valid, entry.entry_valid_nsec);
        found = inode_for(entry, asked_at);
        return 0;
      }
      if (entry.nodeid != 0) send(FUSE_FORGET, entry.nodeid, wire(fuse_forget_in{1}));
    }
    if (const auto still = names.find(place.name); still != names.end() && still->second.inode == found)
      names.erase(still);
    found = nullptr;
  }
  const DirectoryLock lock(is_locked ? nullptr : place.directory, false);
  if (names.contains(place.name))
    return look_up(place, revalidates, true, found);  // another thread was faster
  const std::uint64_t asked_at = version_;
  const Reply reply = ask(FUSE_LOOKUP, *place.directory, place.name + '\0');
  if (reply.error != 0 && reply.error != ENOENT) return reply.error;
  found = enter(place, from_wire<fuse_entry_out>(reply.body), asked_at);
  return found ? 0 : ENOENT;
}

int Kernel::find_place(const std::string& path, bool revalidates, Place& place) {
  place.directory = root_;
  for (std::size_t at = 0;;) {
    if (!S_ISDIR(place.directory->attr.mode)) return ENOTDIR;
    if (const int err = refresh(*place.directory)) return err;
    const std::size_t slash = path.find('/', at);
    place.name = path.substr(at, slash - at);
    if (slash == std::string::npos) return 0;
    InodePtr next;
    if (const int err = look_up(place, revalidates, false, next)) return err;
    place.directory = next;
    at = slash + 1;
  }
}

int Kernel::find(const std::string& path, bool revalidates, InodePtr& found) {
  found = root_;
  if (path.empty()) return 0;
  Place place;
  const int err = find_place(path, revalidates, place);
  return err != 0 ? err : look_up(place, revalidates, false, found);
}

int Kernel::stat(const std::string& path, struct stat& st) {
  return with_retry([&](bool revalidates) {
    InodePtr inode;
    const int err = find(path, revalidates, inode);
    return err != 0 ? err : stat(*inode, st);
  });
}

int Kernel::setattr(const std::string& path, const fuse_setattr_in& change) {
  return with_retry([&](bool revalidates) {
    InodePtr inode;
    const int err = find(path, revalidates, inode);
    return err != 0 ? err : setattr(*inode, change);
  });
}

// The lookup of a name that is to be created never trusts the cache (LOOKUP_EXCL).
int Kernel::add_name(const std::string& path, bool revalidates, fuse_opcode opcode,
                     const std::string& before_name, const std::string& after_name) {
  Place place;
  if (const int err = find_place(path, revalidates, place)) return err;
  const DirectoryLock lock(place.directory, true);
  InodePtr existing;
  if (const int err = look_up(place, true, true, existing); err != ENOENT) return err != 0 ? err : EEXIST;
  const Reply reply = ask(opcode, *place.directory, before_name + place.name + '\0' + after_name);
  if (reply.error != 0) return reply.error;
  enter(place, from_wire<fuse_entry_out>(reply.body), version_);
  invalidate_attributes(*place.directory);
  return 0;
}

int Kernel::mknod(const std::string& path, mode_t mode) {
  const fuse_mknod_in request{(mode & S_IFMT) | without_umask(mode), 0, 0, 0};
  return with_retry([&](bool revalidates) { return add_name(path, revalidates, FUSE_MKNOD, wire(request)); });
}

int Kernel::mkdir(const std::string& path, mode_t mode) {
  return with_retry([&](bool revalidates) {
    return add_name(path, revalidates, FUSE_MKDIR, wire(fuse_mkdir_in{without_umask(mode), 0}));
  });
}

int Kernel::symlink(const std::string& target, const std::string& path) {
  return with_retry(
      [&](bool revalidates) { return add_name(path, revalidates, FUSE_SYMLINK, {}, target + '\0'); });
}

int Kernel::link(const std::string& from, const std::string& to) {
  return with_retry([&](bool revalidates) {
    InodePtr inode;
    if (const int err = find(from, revalidates, inode)) return err;
    if (S_ISDIR(inode->attr.mode)) return EPERM;
    if (inode->attr.nlink == 0) return ENOENT;
    return add_name(to, revalidates, FUSE_LINK, wire(fuse_link_in{inode->node}));
  });
}

int Kernel::remove(const std::string& path, bool is_directory) {
  return with_retry([&](bool revalidates) {
    Place place;
    if (const int err = find_place(path, revalidates, place)) return err;
    const DirectoryLock lock(place.directory, true);
    InodePtr inode;
    if (const int err = look_up(place, revalidates, true, inode)) return err;
    if (S_ISDIR(inode->attr.mode) != is_directory) return is_directory ? ENOTDIR : EISDIR;
    const int err = ask(is_directory ? FUSE_RMDIR : FUSE_UNLINK, *place.directory, place.name + '\0').error;
    if (err == 0 || err == ENOENT) place.directory->names.erase(place.name);
    if (err != 0) return err;
    if (inode->attr.nlink != 0) --inode->attr.nlink;
    invalidate_attributes(*inode);
    invalidate_attributes(*place.directory);
    return 0;
  });
}

int Kernel::rename(const std::string& from, const std::string& to, unsigned flags) {
  CHECK((flags & RENAME_EXCHANGE) == 0);
  return with_retry([&](bool revalidates) {
    Place source;
    Place target;
    if (const int err = find_place(from, revalidates, source)) return err;
    if (const int err = find_place(to, revalidates, target)) return err;
    const bool is_source_first = source.directory->node < target.directory->node;
    const DirectoryLock first((is_source_first ? source : target).directory, true);
    const DirectoryLock second(
        source.directory != target.directory ? (is_source_first ? target : source).directory : nullptr, true);
    InodePtr moved;
    InodePtr replaced;
    if (const int err = look_up(source, revalidates, true, moved)) return err;
    if (const int err = look_up(target, true, true, replaced); err != 0 && err != ENOENT) return err;
    if (replaced != nullptr && (flags & RENAME_NOREPLACE) != 0) return EEXIST;
    if (moved == replaced) return 0;
    if (to.starts_with(from + '/')) return EINVAL;
    if (replaced != nullptr && S_ISDIR(moved->attr.mode) != S_ISDIR(replaced->attr.mode))
      return S_ISDIR(moved->attr.mode) ? ENOTDIR : EISDIR;
    const std::uint64_t new_node = target.directory->node;
    const std::string head =
        flags != 0 ? wire(fuse_rename2_in{new_node, flags, 0}) : wire(fuse_rename_in{new_node});
    const int err = ask(flags != 0 ? FUSE_RENAME2 : FUSE_RENAME, *source.directory,
                        head + source.name + '\0' + target.name + '\0')
                        .error;
    if (err != 0 && err != ENOENT) return err;
    const auto name = source.directory->names.extract(source.name);
    target.directory->names.erase(target.name);
    if (err != 0) return err;
    target.directory->names[target.name] = {moved, name.empty() ? Time() : name.mapped().valid_until};
    moved->parent = target.directory;
    if (replaced != nullptr && replaced->attr.nlink != 0) --replaced->attr.nlink;
    for (const InodePtr& changed : {moved, replaced, source.directory, target.directory})
      if (changed != nullptr) invalidate_attributes(*changed);
    return 0;
  });
}

// ---- open files ----

ino_t Kernel::File::inode_number() const {
  return inode->attr.ino;
}

int Kernel::open(const std::string& path, int flags, mode_t mode, FilePtr& file) {
  return with_retry([&](bool revalidates) {
    InodePtr inode;
    if ((flags & O_EXCL) == 0) {
      const int err = find(path, revalidates, inode);
      if (err != ENOENT || (flags & O_CREAT) == 0) return err != 0 ? err : open_existing(inode, flags, file);
    }
    Place place;
    if (const int err = find_place(path, revalidates, place)) return err;
    std::optional<DirectoryLock> lock(std::in_place, place.directory, true);
    if (const int err = look_up(place, revalidates || (flags & O_EXCL) != 0, true, inode); err != ENOENT) {
      lock.reset();
      return err != 0 ? err : (flags & O_EXCL) != 0 ? EEXIST : open_existing(inode, flags, file);
    }
    const fuse_create_in request{static_cast<std::uint32_t>(flags), S_IFREG | without_umask(mode), 0, 0};
    const Reply reply = ask(FUSE_CREATE, *place.directory, wire(request) + place.name + '\0');
    if (reply.error != 0) return reply.error;
    inode = enter(place, from_wire<fuse_entry_out>(reply.body), version_);
    invalidate_attributes(*place.directory);
    file = make_file(inode, flags, from_wire<fuse_open_out>(reply.body, sizeof(fuse_entry_out)));
    return 0;
  });
}

int Kernel::open_existing(const InodePtr& inode, int flags, FilePtr& file) {
  if (S_ISLNK(inode->attr.mode)) return ELOOP;
  if (S_ISDIR(inode->attr.mode) && (flags & O_ACCMODE) != O_RDONLY) return EISDIR;
  if (const int err = refresh(*inode)) return err;
  if (S_ISDIR(inode->attr.mode)) {
    file = make_file(inode, flags, {});
    return 0;
  }
  const bool is_atomic = (features_ & FUSE_ATOMIC_O_TRUNC) != 0;
  const int sent = flags & ~(O_CREAT | O_EXCL | O_NOCTTY | (is_atomic ? 0 : O_TRUNC));
  const Reply reply = ask(FUSE_OPEN, *inode, wire(fuse_open_in{static_cast<std::uint32_t>(sent), 0}));
  if (reply.error != 0) return reply.error;
  const FilePtr opened = make_file(inode, sent, from_wire<fuse_open_out>(reply.body));
  if ((flags & O_TRUNC) != 0 && is_atomic) {
    inode->attr.size = 0;
    invalidate_attributes(*inode);
  } else if ((flags & O_TRUNC) != 0) {
    fuse_setattr_in truncation{};
    truncation.valid = FATTR_SIZE | FATTR_MTIME | FATTR_MTIME_NOW;
    if (const int err = setattr(*opened, truncation)) return err;
  }
  file = opened;
  return 0;
}

Kernel::FilePtr Kernel::make_file(const InodePtr& inode, int flags, const fuse_open_out& opened) {
  ++open_files_;
  const FilePtr file(new File{inode, flags, opened.fh, opened.open_flags}, [this](File* closed) {
    --open_files_;
    const fuse_release_in request{closed->handle, static_cast<std::uint32_t>(closed->flags), 0, 0};
    if (!S_ISDIR(closed->inode->attr.mode))
      send(FUSE_RELEASE, closed->inode->node, wire(request))->held = closed->inode;
    delete closed;
  });
  if (!inode->locks) inode->locks = UniqueFd(::memfd_create("locks", 0));
  file->locks = reopen(inode->locks.get());
  if ((opened.open_flags & fuse::protocol::kOpenPassthrough) != 0) {
    const auto backing_id = from_wire<fuse::protocol::OpenOut>(wire(opened)).backing_id;
    file->backing = reopen(backing_files_.at(backing_id).get());
  }
  return file;
}

int Kernel::read(const File& file, std::uint64_t offset, std::size_t size, std::string& data) {
  Inode& inode = *file.inode;
  data.clear();
  if ((file.open_flags & FOPEN_DIRECT_IO) == 0) {  // the cached size limits the read
    if (const int err = offset + size > inode.attr.size ? refresh(inode, &file) : 0) return err;
    if (offset >= inode.attr.size) return 0;
    size = std::min<std::uint64_t>(size, inode.attr.size - offset);
  }
  const fuse_read_in request{
      file.handle, offset, static_cast<std::uint32_t>(size), 0, 0, static_cast<std::uint32_t>(file.flags), 0};
  const Reply reply = ask(FUSE_READ, inode, wire(request));
  data = reply.body;
  return reply.error;
}

int Kernel::write(const File& file, std::uint64_t offset, std::string_view data) {
  Inode& inode = *file.inode;
  int err = 0;
  if (file.backing) {
    if (inode.is_bad) return EIO;
    unsigned flags = 0;  // ext4 refuses this write, but tmpfs does not
    if (::ioctl(file.backing.get(), FS_IOC_GETFLAGS, &flags) == 0 && (flags & FS_IMMUTABLE_FL) != 0)
      return EPERM;
    const ssize_t written =
        ::pwrite(file.backing.get(), data.data(), data.size(), static_cast<off_t>(offset));
    err = written < 0 ? errno : 0;
  } else {
    const fuse_write_in request{file.handle,
                                offset,
                                static_cast<std::uint32_t>(data.size()),
                                0,
                                0,
                                static_cast<std::uint32_t>(file.flags),
                                0};
    const Reply reply = ask(FUSE_WRITE, inode, wire(request).append(data));
    err = reply.error;
    CHECK(err != 0 || from_wire<fuse_write_out>(reply.body).size == data.size());
  }
  if (err == 0) inode.attr.size = std::max<std::uint64_t>(inode.attr.size, offset + data.size());
  invalidate_attributes(inode);
  return err;
}

int Kernel::stat(const File& file, struct stat& st) {
  return stat(*file.inode, st);
}

int Kernel::setattr(const File& file, fuse_setattr_in change) {
  if ((change.valid & FATTR_SIZE) != 0) change.valid |= FATTR_FH;
  change.fh = file.handle;
  return setattr(*file.inode, change);
}

int Kernel::fsync(const File& file) {
  const fuse_opcode opcode = S_ISDIR(file.inode->attr.mode) ? FUSE_FSYNCDIR : FUSE_FSYNC;
  return ask(opcode, *file.inode, wire(fuse_fsync_in{file.handle, 0, 0})).error;
}

// A client has at most one descriptor for each file that it locks, so the description can own its locks.
int Kernel::lock(const File& file, int command, struct flock& lock) {
  const bool tests = command == F_GETLK || command == F_OFD_GETLK;
  if ((features_ & FUSE_POSIX_LOCKS) == 0) {
    lock.l_pid = 0;
    return ::fcntl(file.locks.get(), tests ? F_OFD_GETLK : F_OFD_SETLK, &lock) == 0 ? 0 : errno;
  }
  const auto start = static_cast<std::uint64_t>(lock.l_start);
  const std::uint64_t end = lock.l_len == 0 ? INT64_MAX : start + static_cast<std::uint64_t>(lock.l_len) - 1;
  const fuse_file_lock wanted{start, end, static_cast<std::uint32_t>(lock.l_type),
                              static_cast<std::uint32_t>(client)};
  const Reply reply = ask(tests ? FUSE_GETLK : FUSE_SETLK, *file.inode,
                          wire(fuse_lk_in{file.handle, file.handle, wanted, 0, 0}));
  if (tests && reply.error == 0) lock.l_type = static_cast<short>(from_wire<fuse_lk_out>(reply.body).lk.type);
  return reply.error;
}

int Kernel::flush(const File& file) {
  if ((file.open_flags & fuse::protocol::kOpenNoFlush) != 0 || S_ISDIR(file.inode->attr.mode)) return 0;
  return ask(FUSE_FLUSH, *file.inode, wire(fuse_flush_in{file.handle, 0, 0, file.handle})).error;
}

}  // namespace sluice::sim
