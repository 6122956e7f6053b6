#include "server/halt/local_halts.h"

#include <cerrno>
#include <thread>

#include "base/log.h"
#include "net/url.h"
#include "server/api/api_client.h"

namespace sluice::server {
namespace {

constexpr std::size_t kThreads = 4;                 ///< databases that can commit concurrently
constexpr auto kCatchUp = std::chrono::seconds(5);  ///< well below kHaltTtlMs
constexpr auto kCommitWait = std::chrono::seconds(10);
constexpr auto kPause = std::chrono::milliseconds(5);
constexpr auto kRetry = std::chrono::milliseconds(100);
constexpr int kAnswerMs = 30'000;
constexpr int kTransferMs = 10'000;            ///< per chunk of a change set
constexpr std::uint64_t kBytesPerMs = 20'000;  ///< assumed minimum commit throughput of the primary
constexpr int kEndForwardingMs = 2'000;
constexpr int kGiveBackMs = 5'000;
constexpr int kAgainMs = 1'000;

std::string address(const std::string& database, const std::string& what, const std::string& parameters) {
  return "/v1/halt" + what + "?database=" + net::percent_encode(database) + parameters;
}

Error halt_expired(const std::string& database) {
  return make_error(Errc::not_found, "the halt lock on '" + database + "' has ended");
}

/// True if the primary definitely rejected the request. After other failures the outcome is unknown.
bool is_refusal(const net::HttpResponse& reply) {
  const auto says = [&reply](Errc code) {
    return reply.body.find("\"" + std::string(errc_name(code)) + "\"") != std::string::npos;
  };
  return (reply.status >= 400 && reply.status < 500) || says(Errc::position) || says(Errc::stale_epoch);
}

}  // namespace

LocalHalts::LocalHalts(const NodeParts& parts, std::function<std::string()> primary_url)
    : parts_(parts), primary_url_(std::move(primary_url)) {}

LocalHalts::~LocalHalts() {
  stop();
  waiting_.reset();
}

void LocalHalts::serve(storage::Replica& replica) {
  MutexLock lock(mutex_);
  replica_ = &replica;
}

ApiClient LocalHalts::client(const std::string& url, int answer_ms) const {
  ApiClientOptions options;
  options.url = url;
  options.credentials = parts_.secrets.credentials();
  options.answer_timeout_ms = answer_ms;
  options.transfer_timeout_ms = kTransferMs;
  return ApiClient(std::move(options));
}

// ---- Acquire and release ----

Result<Halt> LocalHalts::halt(const std::string& database, const std::string& id, const std::string& node) {
  if (!node.empty()) return make_error(Errc::read_only, "this node is not the primary");
  if (!id.empty()) return renew(database, id);
  {
    MutexLock lock(mutex_);
    if (replica_ == nullptr) return make_error(Errc::unavailable, "this node is not a replica now");
    const bool added = held_.try_emplace(database).second;
    if (!added) return make_error(Errc::busy, "'" + database + "' is halted by another program of this node");
    any_ = true;
    if (!waiting_) waiting_ = std::make_unique<ThreadPool>("halt", kThreads);
  }
  const Result<Held> begun = begin(database);
  if (begun.has_error()) {
    forget(database);
    return begun.error();
  }
  if (!open(database, *begun)) {
    const Result<void> taken = begun->forwarding->end_forwarding(kEndForwardingMs);
    if (taken.has_error()) LOG_WARN("{}: {}", database, taken.error().message);
    release_on_primary(database, *begun);
    forget(database);
    return halt_expired(database);
  }
  LOG_INFO("{}: halt lock acquired; local clients can write", database);
  return Halt{begun->id, begun->epoch, begun->database->logged(), kHaltTtlMs};
}

bool LocalHalts::open(const std::string& database, const Held& begun) {
  MutexLock lock(mutex_);
  const auto it = held_.find(database);
  if (it == held_.end() || it->second.ending) return false;
  it->second = begun;
  it->second.open = true;
  if (!timer_) {
    timer_ = std::make_unique<storage::apply::IdleTimer>(
        kHaltTtlMs, [this](const std::string& name) { end_forwarding(name, 0, true); });
  }
  timer_->touch(database);
  return true;
}

void LocalHalts::forget(const std::string& database) {
  MutexLock lock(mutex_);
  held_.erase(database);
  any_ = !held_.empty();
}

// Acquires the lock, which blocks the primary's own writers, and catches up to the primary's position.
Result<LocalHalts::Held> LocalHalts::begin(const std::string& database) {
  Held held;
  held.url = primary_url_();
  if (held.url.empty()) return make_error(Errc::unavailable, "no primary is known; try again later");
  TRY_ASSIGN(const net::HttpResponse reply,
             expect_ok(client(held.url, kAnswerMs)
                           .post(address(database, "", "&node=" + net::percent_encode(parts_.hostname)))));
  TRY_ASSIGN(const Halt given, parse_halt(reply.body));
  held.id = given.id;
  held.epoch = given.epoch;
  const auto begin_forwarding = [&]() -> Result<void> {
    storage::Replica* replica = nullptr;
    {
      MutexLock lock(mutex_);
      replica = replica_;
    }
    if (replica == nullptr) return make_error(Errc::unavailable, "this node is not a replica now");
    TRY_ASSIGN(held.database, replica->database(database));
    held.forwarding = dynamic_cast<storage::ForwardingDatabase*>(held.database.get());
    if (held.forwarding == nullptr)
      return make_error(Errc::unsupported, "this node's databases cannot be written");
    const MonotonicTime deadline = system_clock().now() + kCatchUp;
    while (held.database->logged() != given.pos) {  // the replication stream provides no notification
      if (system_clock().now() >= deadline) {
        return make_error(Errc::unavailable, fmt::format("{}: this node is at {}, the primary at {}",
                                                         database, held.database->logged(), given.pos));
      }
      std::this_thread::sleep_for(kPause);
    }
    TRY(parts_.see_wal_writes(database));
    return held.forwarding->begin_forwarding(given.pos, given.epoch);
  };
  const Result<void> forwarding = begin_forwarding();
  if (!forwarding.has_error()) return held;
  release_on_primary(database, held);
  return forwarding.error();
}

void LocalHalts::release_on_primary(const std::string& database, const Held& held) const {
  const auto given = expect_ok(client(held.url, kGiveBackMs).remove(address(database, "", "&id=" + held.id)));
  if (given.has_error())
    LOG_WARN("{}: cannot release the halt lock; it is held until it expires: {}", database,
             given.error().message);
}

Result<LocalHalts::Held> LocalHalts::find(std::string_view database) const {
  MutexLock lock(mutex_);
  const auto it = held_.find(database);
  if (it == held_.end() || !it->second.open) return halt_expired(std::string(database));
  return it->second;
}

Result<Halt> LocalHalts::renew(const std::string& database, const std::string& id) {
  TRY_ASSIGN(const Held held, find(database));
  if (held.id != id) return halt_expired(database);
  TRY_ASSIGN(const net::HttpResponse reply,
             client(held.url, kHaltTtlMs / 2).post(address(database, "", "&id=" + id)));
  if (is_refusal(reply)) end_forwarding(database, 0, false);
  TRY(expect_ok(reply));
  MutexLock lock(mutex_);
  if (timer_) timer_->touch(database);
  return parse_halt(reply.body);
}

Result<void> LocalHalts::end_halt(const std::string& database, const std::string& id) {
  TRY_ASSIGN(const Held held, find(database));
  if (held.id != id) return halt_expired(database);
  end_forwarding(database, kEndForwardingMs, true);
  return {};
}

// A client with an open transaction can no longer commit but still holds SQLite's lock. The timer retries
// until the client releases it.
void LocalHalts::end_forwarding(const std::string& database, int wait_ms, bool notify_primary) {
  Held held;
  bool first = false;
  {
    MutexLock lock(mutex_);
    const auto it = held_.find(database);
    if (it == held_.end()) return;
    first = !std::exchange(it->second.ending, true);
    if (it->second.forwarding == nullptr) return;  // open() will return false
    held = it->second;
  }
  const Result<void> taken = held.forwarding->end_forwarding(wait_ms);
  if (first && notify_primary) release_on_primary(database, held);
  MutexLock lock(mutex_);
  const auto it = held_.find(database);
  if (it == held_.end() || it->second.id != held.id) return;
  if (!taken.has_error()) {
    held_.erase(it);
    any_ = !held_.empty();
    return;
  }
  it->second.open = false;  // a promotion may replace the WAL, and clients must not write to the new one
  if (first)
    LOG_WARN("{}: the halt has ended, but replication waits for a client's transaction: {}", database,
             taken.error().message);
  if (timer_) timer_->again(database, kAgainMs);
}

void LocalHalts::end_all(bool notify_primary) {
  if (!any_) return;
  std::vector<std::string> names;
  {
    MutexLock lock(mutex_);
    for (const auto& [name, held] : held_) names.push_back(name);
  }
  for (const std::string& name : names) end_forwarding(name, 0, notify_primary);
}

void LocalHalts::stop() {
  end_all(true);
  std::unique_ptr<storage::apply::IdleTimer> timer;
  {
    MutexLock lock(mutex_);
    replica_ = nullptr;
    held_.clear();
    any_ = false;
    timer.swap(timer_);
  }
}

// ---- fuse::WriteForwarding ----

bool LocalHalts::may_write(std::string_view database) const {
  if (!any_) return false;
  MutexLock lock(mutex_);
  const auto it = held_.find(database);
  return it != held_.end() && it->second.open;
}

bool LocalHalts::sees_writes(std::string_view database) const {
  if (!any_) return false;
  MutexLock lock(mutex_);
  return held_.contains(database);
}

bool LocalHalts::ends_commit(const fuse::Op& op) const {
  const auto held = find(op.database);
  if (held.has_error()) return false;
  const auto ends = held->forwarding->ends_commit(op.offset, op.data);
  return ends.has_error() || *ends;
}

int LocalHalts::before_commit(const fuse::Op& op) {
  const std::string database(op.database);
  const MonotonicTime deadline = system_clock().now() + kCommitWait;
  const auto run = [&]() -> Result<void> {
    TRY_ASSIGN(const Held held, find(database));
    TRY_ASSIGN(const auto commit, held.forwarding->make_commit(op.offset, op.data, deadline));
    if (!commit) return {};
    const storage::CommitOutcome outcome = send_commit(database, held, *commit, deadline);
    held.forwarding->commit_ended(outcome);
    if (outcome == storage::CommitOutcome::accepted) return {};
    const bool refused = outcome == storage::CommitOutcome::refused;
    return make_error(Errc::io, refused ? "the primary rejected it" : "the primary did not respond");
  };
  const Result<void> done = run();
  if (!done.has_error()) return 0;
  LOG_WARN("{}: forwarded commit failed: {}", database, done.error().message);
  return EIO;
}

/// Lets send_commit() stop retrying, because a role change waits for commits in progress.
bool LocalHalts::is_ending(const std::string& database, const std::string& id) const {
  MutexLock lock(mutex_);
  const auto it = held_.find(database);
  return it == held_.end() || it->second.id != id || it->second.ending;
}

// Retrying is safe because the primary recognises a duplicate change set. After a lost response, however, a
// rejection proves nothing: the first attempt may have succeeded before the lock ended and others wrote.
storage::CommitOutcome LocalHalts::send_commit(const std::string& database, const Held& held,
                                               const storage::LocalCommit& commit,
                                               MonotonicTime deadline) const {
  const std::string target =
      address(database, "/commit", "&id=" + held.id + "&epoch=" + to_hex(held.epoch.value()));
  const int answer_ms = static_cast<int>(kTransferMs + commit.head.length / kBytesPerMs);
  for (storage::CommitOutcome refusal = storage::CommitOutcome::refused;;
       refusal = storage::CommitOutcome::unknown) {
    const auto reply = client(held.url, answer_ms).post_file(target, commit.image);
    if (reply.has_value() && reply->status == 200) return storage::CommitOutcome::accepted;
    const std::string why = reply.has_error() ? reply.error().message : expect_ok(reply).error().message;
    LOG_WARN("{}: commit {}: {}", database, commit.head.post.txid, why);
    if (reply.has_value() && is_refusal(*reply)) return refusal;
    if (system_clock().now() >= deadline || is_ending(database, held.id))
      return storage::CommitOutcome::unknown;
    std::this_thread::sleep_for(kRetry);
  }
}

}  // namespace sluice::server
