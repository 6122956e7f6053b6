#include "fuse/mount/session.h"

#include <poll.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <unistd.h>

#include <chrono>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "base/log.h"
#include "fuse/mount/handlers.h"
#include "fuse/protocol.h"
#include "fuse/session/lowlevel.h"

namespace sluice::fuse {
namespace {

const std::map<std::uint32_t, const char*>& opcode_names() {
  static const std::map<std::uint32_t, const char*> names = {
      {1, "LOOKUP"},        {2, "FORGET"},         {3, "GETATTR"},
      {4, "SETATTR"},       {5, "READLINK"},       {6, "SYMLINK"},
      {8, "MKNOD"},         {9, "MKDIR"},          {10, "UNLINK"},
      {11, "RMDIR"},        {12, "RENAME"},        {13, "LINK"},
      {14, "OPEN"},         {15, "READ"},          {16, "WRITE"},
      {17, "STATFS"},       {18, "RELEASE"},       {20, "FSYNC"},
      {21, "SETXATTR"},     {22, "GETXATTR"},      {23, "LISTXATTR"},
      {24, "REMOVEXATTR"},  {25, "FLUSH"},         {26, "INIT"},
      {27, "OPENDIR"},      {28, "READDIR"},       {29, "RELEASEDIR"},
      {30, "FSYNCDIR"},     {31, "GETLK"},         {32, "SETLK"},
      {33, "SETLKW"},       {34, "ACCESS"},        {35, "CREATE"},
      {36, "INTERRUPT"},    {37, "BMAP"},          {38, "DESTROY"},
      {39, "IOCTL"},        {40, "POLL"},          {41, "NOTIFY_REPLY"},
      {42, "BATCH_FORGET"}, {43, "FALLOCATE"},     {44, "READDIRPLUS"},
      {45, "RENAME2"},      {46, "LSEEK"},         {47, "COPY_FILE_RANGE"},
      {48, "SETUPMAPPING"}, {49, "REMOVEMAPPING"}, {50, "SYNCFS"},
      {51, "TMPFILE"},      {52, "STATX"}};
  return names;
}

/// Request id of the replayed INIT; the kernel never uses it.
constexpr std::uint64_t kRepeatedInit = 0x7fff'ffff'ffff'fff0;

/// The buffer that keep_resident() has prepared on this thread.
thread_local const void* resident_buffer = nullptr;

/// Faults the buffer in. If the process were killed during a page fault in read(2), the kernel would fail the
/// request being delivered with EIO.
void keep_resident(void* buffer, std::size_t size) {
  if (std::exchange(resident_buffer, buffer) == buffer) return;
  (void)::mlock(buffer, size);  // the limit on locked memory can refuse it, and the sanitizers ignore it
  std::memset(buffer, 0, size);
}

void answer_error(int fd, std::uint64_t unique, int err) {
  const protocol::OutHeader out{sizeof out, -err, unique};
  if (::write(fd, &out, sizeof out) < 0 && errno != ENOENT)
    LOG_WARN("a request could not be answered (errno {})", errno);
}

}  // namespace

Session::Session(Operations& operations, unsigned max_threads, unsigned stack_depth, std::uint64_t inode_mask,
                 restart::State* state)
    : operations_(operations),
      max_threads_(max_threads),
      inode_mask_(inode_mask),
      init_(stack_depth),
      state_(state) {
  if (state_ != nullptr) in_flight_.emplace(*state_);
}

Result<std::unique_ptr<Session>> Session::create(UniqueFd device, Operations& operations,
                                                 unsigned max_threads, unsigned stack_depth,
                                                 std::uint64_t inode_mask, restart::State* state) {
  std::unique_ptr<Session> session(new Session(operations, max_threads, stack_depth, inode_mask, state));
  char name[] = "sluice";
  char* arguments[] = {name, nullptr};
  fuse_args args = FUSE_ARGS_INIT(1, arguments);
  session->session_ =
      fuse_session_new(&args, &lowlevel_operations(), sizeof(fuse_lowlevel_ops), session.get());
  fuse_opt_free_args(&args);
  if (session->session_ == nullptr) return make_error(Errc::internal, "libfuse refused to create a session");
  // All threads share one /dev/fuse description (no clone_fd), so a hot restart can resume it as a whole.
  fuse_custom_io hooks{};  // libfuse copies it; its other members depend on the version
  hooks.writev = write_hook;
  hooks.read = read_hook;
  const int rc = fuse_session_custom_io(session->session_, &hooks, device.get());
  if (rc != 0) return errno_error("attach /dev/fuse to the session", rc < 0 ? -rc : EINVAL);
  operations.open_nodes.set_device(device.release());  // closed by fuse_session_destroy
  return session;
}

Session::~Session() {
  CHECK(wait_ended(0));
  workers_.stop();
  if (session_ != nullptr) fuse_session_destroy(session_);
}

Result<void> Session::start(int deadline_ms) {
  if (state_ != nullptr && state_->is_inherited()) TRY(resume_connection());
  add_worker();
  const auto deadline = monotonic_now() + std::chrono::milliseconds(deadline_ms);
  MutexLock lock(mutex_);
  while (!initialised_ && !ended_)
    if (!changed_.wait_until(mutex_, deadline)) break;
  if (!initialised_)
    return make_error(Errc::deadline, "the kernel did not start the FUSE session; see the kernel log");
  return boost::system::in_place_value;
}

// Runs before the workers start, because libfuse must see an INIT before any real request.
Result<void> Session::resume_connection() {
  repeating_init_ = true;
  fuse_buf buffer{};
  const int n = fuse_session_receive_buf(session_, &buffer);
  if (n > 0) fuse_session_process_buf(session_, &buffer);
  std::free(buffer.mem);
  repeating_init_ = false;
  {
    MutexLock lock(mutex_);
    if (!initialised_ || init_differs_)
      return make_error(Errc::unsupported,
                        "this program uses different FUSE connection options than the previous process; stop "
                        "the node and start it again");
  }
  // Safe because the previous process has exited and can no longer execute these requests.
  const protocol::OutHeader resend{sizeof resend, protocol::kNotifyResend, 0};
  if (::write(fuse_session_fd(session_), &resend, sizeof resend) != static_cast<ssize_t>(sizeof resend))
    return errno_error("ask the kernel for the unanswered requests", errno);
  return boost::system::in_place_value;
}

ssize_t Session::give_saved_init(void* buffer, std::size_t size) {
  const restart::StateHeader& saved = state_->header();
  if (saved.init_request_size > size || saved.init_request_size > saved.init_request.size()) return -1;
  std::memcpy(buffer, saved.init_request.data(), saved.init_request_size);
  static_cast<protocol::InHeader*>(buffer)->unique = kRepeatedInit;
  init_.on_request(buffer, saved.init_request_size);
  return saved.init_request_size;
}

ssize_t Session::read_hook(int fd, void* buffer, std::size_t size, void* user) {
  auto* session = static_cast<Session*>(user);
  if (session->repeating_init_) return session->give_saved_init(buffer, size);
  if (session->state_ != nullptr) keep_resident(buffer, size);
  for (;;) {
    const ssize_t n = ::read(fd, buffer, size);
    if (n < static_cast<ssize_t>(sizeof(protocol::InHeader))) return n;
    auto& header = *static_cast<protocol::InHeader*>(buffer);
    if (header.opcode < session->counts_.size())
      session->counts_[header.opcode].fetch_add(1, std::memory_order_relaxed);
    // libfuse 3.14 has no handler for STATX, so it passes as GETATTR, and only the reply differs.
    Request::is_next_statx = header.opcode == protocol::kOpcodeStatx;
    if (Request::is_next_statx) header.opcode = protocol::kOpcodeGetAttr;
    if (header.opcode == protocol::kOpcodeInit) {
      session->init_.on_request(buffer, static_cast<std::size_t>(n));
      if (session->state_ != nullptr &&
          static_cast<std::size_t>(n) <= session->state_->header().init_request.size()) {
        std::memcpy(session->state_->header().init_request.data(), buffer, static_cast<std::size_t>(n));
        session->state_->header().init_request_size = static_cast<std::uint32_t>(n);
      }
    } else if (session->state_ != nullptr && !session->admit(fd, header)) {
      continue;
    }
    return n;
  }
}

/// Records the request for hot restart. Returns false if it has already replied.
bool Session::admit(int fd, const protocol::InHeader& header) {
  switch (header.opcode) {
    case protocol::kOpcodeForget:
    case protocol::kOpcodeBatchForget:
      return true;  // no answer, and never sent again
    case protocol::kOpcodeInterrupt:
      if (operations_.parts.serves_locks) return true;  // a signal must end F_SETLKW
      answer_error(fd, header.unique, ENOSYS);  // ENOSYS stops the kernel from sending further interrupts
      return false;
    default:
      break;
  }
  const auto flight = in_flight_->take(header.unique, header.opcode);
  if (!flight) {
    answer_error(fd, header.unique, EIO);
    return false;
  }
  restart::current_flight() = *flight;
  return true;
}

ssize_t Session::save_init_reply(int fd, const iovec* parts, int count) {
  restart::StateHeader& saved = state_->header();
  ssize_t total = 0;
  for (int i = 0; i < count; ++i) total += static_cast<ssize_t>(parts[i].iov_len);
  const bool has_body = count >= 2 && parts[1].iov_len >= sizeof(protocol::InitOut);
  protocol::InitOut reply{};
  if (has_body) std::memcpy(&reply, parts[1].iov_base, sizeof reply);
  if (!repeating_init_) {
    std::memcpy(saved.init_reply.data(), &reply, sizeof reply);
    const ssize_t n = ::writev(fd, parts, count);
    if (n >= 0 && has_body) saved.init_reply_size = sizeof reply;
    return n;
  }
  protocol::InitOut before{};
  std::memcpy(&before, saved.init_reply.data(), sizeof before);
  reply.minor = before.minor;  // libfuse's own version
  init_differs_ =
      !has_body || saved.init_reply_size != sizeof reply || std::memcmp(&before, &reply, sizeof reply) != 0;
  return total;  // the kernel already has the original reply
}

ssize_t Session::write_hook(int fd, iovec* parts, int count, void* user) {
  auto* session = static_cast<Session*>(user);
  const bool init = session->init_.on_reply(parts, count);
  const ssize_t n = init && session->state_ != nullptr ? session->save_init_reply(fd, parts, count)
                                                       : ::writev(fd, parts, count);
  if (init && n >= 0) session->init_answered();
  return n;
}

void Session::init_answered() {
  MutexLock lock(mutex_);
  initialised_ = true;
  changed_.notify_all();
}

void Session::add_worker() {
  MutexLock lock(mutex_);
  if (ended_ || running_ >= max_threads_) return;
  ++running_;
  idle_.fetch_add(1, std::memory_order_relaxed);
  workers_.post([this] { work(); });
}

/// A worker that takes a request while no other is idle starts another, up to the limit. A worker that finds
/// enough others idle ends. Sequential requests need two.
void Session::work() {
  constexpr int kMaxIdleWorkers = 6;
  sigset_t all;
  sigfillset(&all);
  for (const int crash : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT})
    sigdelset(&all, crash);  // let the crash handler run
  pthread_sigmask(SIG_BLOCK, &all, nullptr);
  fuse_buf buffer{};  // allocated by libfuse, reused: 1 MiB of address space, resident as far as it was used
  bool is_spare = false;
  for (;;) {
    run_.before_read();
    const int n = fuse_session_receive_buf(session_, &buffer);
    const auto* header = static_cast<const protocol::InHeader*>(n > 0 ? buffer.mem : nullptr);
    run_.received(header != nullptr ? RequestRun::part_of(header->opcode) : RequestRun::Part::other,
                  header != nullptr ? static_cast<pid_t>(header->pid) : 0);
    if (n == -EINTR || n == -EAGAIN) continue;
    if (n <= 0) break;  // unmounted or aborted
    if (idle_.fetch_sub(1, std::memory_order_relaxed) == 1) {
      run_.before_new_worker();
      add_worker();
    }
    const MonotonicTime received = monotonic_now();
    fuse_session_process_buf(session_, &buffer);
    std::exchange(restart::current_flight(), {}).finish();  // in case libfuse replied itself
    latency_.observe(monotonic_now() - received);
    run_.processed();
    is_spare = idle_.load(std::memory_order_relaxed) >= kMaxIdleWorkers && retire();
    if (is_spare) break;
    idle_.fetch_add(1, std::memory_order_relaxed);
    if (header->opcode == protocol::kOpcodeSetLock) poll_for_request();
  }
  run_.leave();
  std::free(buffer.mem);
  resident_buffer = nullptr;  // this thread's next worker may get fresh pages at the same address
  if (is_spare) return;
  fuse_session_exit(session_);
  worker_ended();
}

// The last worker stays, because it reports the end of the session.
bool Session::retire() {
  MutexLock lock(mutex_);
  if (ended_ || running_ == 1) return false;
  --running_;
  return true;
}

// SQLite's lock requests follow each other within microseconds, and waking an idle CPU takes longer than
// serving one (decision 0023).
void Session::poll_for_request() {
  constexpr auto kPollTime = std::chrono::microseconds(100);
  if (polling_.exchange(true, std::memory_order_relaxed)) return;
  const MonotonicTime until = deadline_in(kPollTime);
  pollfd device{fuse_session_fd(session_), POLLIN, 0};
  while (::poll(&device, 1, 0) == 0 && monotonic_now() < until) std::this_thread::yield();
  polling_.store(false, std::memory_order_relaxed);
}

void Session::worker_ended() {
  std::function<void()> callback;
  {
    MutexLock lock(mutex_);
    ended_ = true;  // no new workers; the others end the same way
    if (running_ > 1) {
      --running_;
      return;
    }
    callback = std::exchange(on_end_, nullptr);
  }
  if (callback) callback();
  MutexLock lock(mutex_);
  --running_;
  changed_.notify_all();
}

bool Session::wait_ended(int timeout_ms) {
  const auto deadline = monotonic_now() + std::chrono::milliseconds(timeout_ms);
  MutexLock lock(mutex_);
  while (running_ > 0)
    if (!changed_.wait_until(mutex_, deadline)) return running_ == 0;
  return true;
}

void Session::on_end(std::function<void()> callback) {
  {
    MutexLock lock(mutex_);
    if (!ended_ || running_ > 1) {
      on_end_ = std::move(callback);
      return;
    }
  }
  callback();
}

std::map<std::string, std::uint64_t> Session::request_counts() const {
  std::map<std::string, std::uint64_t> counts;
  for (std::size_t i = 0; i < counts_.size(); ++i) {
    const std::uint64_t n = counts_[i].load(std::memory_order_relaxed);
    if (n == 0) continue;
    const auto it = opcode_names().find(static_cast<std::uint32_t>(i));
    counts[it != opcode_names().end() ? it->second : "OPCODE_" + std::to_string(i)] = n;
  }
  return counts;
}

}  // namespace sluice::fuse
