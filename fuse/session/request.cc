#include "fuse/session/request.h"

#include <sys/sysmacros.h>

#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <fstream>

#include "fuse/protocol.h"
#include "fuse/session/lowlevel.h"

namespace sluice::fuse {
namespace {

fuse_entry_param make_entry(const EntryReply& reply) {
  fuse_entry_param e{};
  e.ino = reply.node.value();
  e.attr = reply.attr;
  e.entry_timeout = reply.entry_timeout_s;
  e.attr_timeout = reply.attr_timeout_s;
  return e;
}

protocol::OpenOut make_open(const OpenReply& reply) {
  return protocol::OpenOut{reply.handle, reply.flags, reply.backing_id};
}

void split_seconds(double timeout_s, std::uint64_t& seconds, std::uint32_t& nanoseconds) {
  seconds = static_cast<std::uint64_t>(timeout_s);
  nanoseconds = static_cast<std::uint32_t>((timeout_s - static_cast<double>(seconds)) * 1e9);
}

struct statx make_statx(const struct stat& st, const std::optional<timespec>& born) {
  const auto time = [](const timespec& t) {
    return statx_timestamp{t.tv_sec, static_cast<std::uint32_t>(t.tv_nsec), 0};
  };
  struct statx out{};
  out.stx_mask = STATX_BASIC_STATS | (born ? STATX_BTIME : 0);
  out.stx_blksize = static_cast<std::uint32_t>(st.st_blksize);
  out.stx_nlink = static_cast<std::uint32_t>(st.st_nlink);
  out.stx_uid = st.st_uid;
  out.stx_gid = st.st_gid;
  out.stx_mode = static_cast<std::uint16_t>(st.st_mode);
  out.stx_ino = st.st_ino;
  out.stx_size = static_cast<std::uint64_t>(st.st_size);
  out.stx_blocks = static_cast<std::uint64_t>(st.st_blocks);
  out.stx_atime = time(st.st_atim);
  out.stx_btime = time(born.value_or(timespec{}));
  out.stx_ctime = time(st.st_ctim);
  out.stx_mtime = time(st.st_mtim);
  out.stx_rdev_major = major(st.st_rdev);
  out.stx_rdev_minor = minor(st.st_rdev);
  return out;
}

std::atomic<std::uint64_t> refusals{0};

}  // namespace

void OpenReply::bypass_cache() {
  flags = (flags & ~protocol::kOpenKeepCache) | protocol::kOpenDirectIo;
}

Request::~Request() {
  if (req_ != nullptr) answered(fuse_reply_err(req_, EIO));
}

pid_t Request::thread_id() const {
  return fuse_req_ctx(req_)->pid;
}
uid_t Request::uid() const {
  return fuse_req_ctx(req_)->uid;
}
bool Request::is_in_group(gid_t group) const {
  std::vector<gid_t> groups(256);
  const int count = fuse_req_getgroups(req_, static_cast<int>(groups.size()), groups.data());
  groups.resize(std::min(groups.size(), static_cast<std::size_t>(std::max(count, 0))));
  return std::ranges::count(groups, group) != 0;
}

gid_t Request::gid() const {
  return fuse_req_ctx(req_)->gid;
}

bool Request::is_interrupted() const {
  return fuse_req_interrupted(req_) != 0;
}

// The kernel turns every fatal signal that dumps no core into a pending SIGKILL for each thread.
bool Request::is_being_killed() const {
  if (!is_interrupted()) return false;
  constexpr std::string_view kField = "SigPnd:";
  std::ifstream status("/proc/" + std::to_string(thread_id()) + "/status");
  for (std::string line; std::getline(status, line);) {
    if (line.starts_with(kField))
      return (std::strtoull(line.c_str() + kField.size(), nullptr, 16) >> (SIGKILL - 1) & 1) != 0;
  }
  return false;
}

std::uint64_t Request::refused_writes() {
  return refusals;
}

void Request::error(int err) {
  // The kernel checks permissions itself, so EACCES is the refusal of a journal or a WAL.
  if (err == EROFS || err == EACCES) ++refusals;
  answered(fuse_reply_err(take(), err));
}

bool Request::entry(const EntryReply& reply) {
  fuse_entry_param e = make_entry(reply);
  e.attr.st_ino = shown_inode(e.attr.st_ino);
  return answered(fuse_reply_entry(take(), &e));
}

bool Request::no_entry(double timeout_s) {
  fuse_entry_param e{};
  e.entry_timeout = timeout_s;
  return answered(timeout_s > 0 ? fuse_reply_entry(take(), &e) : fuse_reply_err(take(), ENOENT));
}

bool Request::attr(const struct stat& st, double timeout_s, const std::optional<timespec>& born) {
  struct stat shown = st;
  shown.st_ino = shown_inode(st.st_ino);
  if (!is_statx_) return answered(fuse_reply_attr(take(), &shown, timeout_s));
  protocol::StatxOut out{};
  split_seconds(timeout_s, out.attr_valid, out.attr_valid_nsec);
  out.attr = make_statx(shown, born);
  return answered(fuse_reply_buf(take(), reinterpret_cast<const char*>(&out), sizeof out));
}

bool Request::open(const OpenReply& reply) {
  const protocol::OpenOut out = make_open(reply);
  return answered(fuse_reply_buf(take(), reinterpret_cast<const char*>(&out), sizeof out));
}

bool Request::create(const EntryReply& entry, const OpenReply& open) {
  protocol::CreateOut out{};
  out.entry.nodeid = entry.node.value();
  split_seconds(entry.entry_timeout_s, out.entry.entry_valid, out.entry.entry_valid_nsec);
  split_seconds(entry.attr_timeout_s, out.entry.attr_valid, out.entry.attr_valid_nsec);
  out.entry.attr = protocol::make_attr(entry.attr);
  out.entry.attr.ino = shown_inode(out.entry.attr.ino);
  out.open = make_open(open);
  return answered(fuse_reply_buf(take(), reinterpret_cast<const char*>(&out), sizeof out));
}

bool Request::data(ByteView bytes) {
  return answered(fuse_reply_buf(take(), reinterpret_cast<const char*>(bytes.data()), bytes.size()));
}

bool Request::written(std::size_t bytes) {
  return answered(fuse_reply_write(take(), bytes));
}
bool Request::link(const std::string& target) {
  return answered(fuse_reply_readlink(take(), target.c_str()));
}
bool Request::statfs(const struct statvfs& st) {
  return answered(fuse_reply_statfs(take(), &st));
}
bool Request::lock(const struct flock& lock) {
  return answered(fuse_reply_lock(take(), &lock));
}
void Request::none() {
  fuse_reply_none(take());
  flight_.finish();
}

}  // namespace sluice::fuse
