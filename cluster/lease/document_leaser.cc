#include "cluster/lease/document_leaser.h"

#include <algorithm>
#include <utility>

#include "base/mutex.h"
#include "cluster/lease/lease_document.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;

constexpr Duration kFirstPause = milliseconds(20);
constexpr Duration kLongestPause = std::chrono::seconds(1);
constexpr std::size_t kLongestRecord = std::size_t{64} << 10;
// The record's document: this, a nonce, a line feed, the record. So that no text is ever written twice.
constexpr std::string_view kRecordMark = "sluice-record 1 ";
constexpr std::size_t kRecordHeader = kRecordMark.size() + 32 + 1;

/// Whether the same request may do better later.
bool may_pass(const Error& error) {
  return error.code == Errc::unavailable || error.code == Errc::deadline;
}

/// The store, and what to do when it does not answer. Shared by the leaser and its leases. Thread-safe.
class Access {
 public:
  Access(std::unique_ptr<DocumentStore> store, DocumentLeaserOptions options)
      : options_(options), store_(std::move(store)) {}

  struct Outcome {
    bool written = false;
    Document there;  ///< as it is now: what was written, or what somebody else did
  };

  /// Writes `document.text`, which nobody ever wrote before, if the document still has `document.version`,
  /// and finds out whether that happened. An error: refused, or still unknown at the deadline.
  Result<Outcome> swap(DocumentName name, const Document& document, const LeaseView* view,
                       MonotonicTime deadline) {
    for (Duration rest = kFirstPause;; rest = std::min(2 * rest, kLongestPause)) {
      auto written = store_->write(name, document, view, attempt(deadline));
      if (written.has_value()) return Outcome{true, {document.text, std::move(*written)}};
      Error error = std::move(written).error();
      if (error.code != Errc::busy && !may_pass(error)) return error;

      // What became of it? Even "somebody changed it" can mean this very text: written, its answer lost, sent
      // again on the way.
      auto there = store_->read(name, attempt(deadline));
      if (there.has_value()) {
        if (there->text == document.text) return Outcome{true, std::move(*there)};
        if (there->version != document.version) return Outcome{false, std::move(*there)};
        // Not written, or not yet. Once more does no harm: only one of the two can find this version.
      } else if (!may_pass(there.error())) {
        return std::move(there).error();
      }
      if (!pause(rest, deadline)) {
        TRY(going_on());
        return make_error(error.code == Errc::busy ? Errc::unavailable : error.code,
                          std::move(error.message));
      }
    }
  }

  /// False when it was cut short by the deadline or by cancel().
  bool pause(Duration duration, MonotonicTime deadline) EXCLUDES(mutex_) {
    const Duration left = deadline - now();
    // now() may be a test's clock; sleeping is done by the machine's.
    const MonotonicTime until = std::chrono::steady_clock::now() + std::min(duration, left);
    const MutexLock lock(mutex_);
    while (!cancelled_ && std::chrono::steady_clock::now() < until) wakeup_.wait_until(mutex_, until);
    return duration < left && !cancelled_;
  }

  /// When to give up a single request: early enough to ask again after an answer that was lost.
  MonotonicTime attempt(MonotonicTime deadline) const {
    const MonotonicTime started = now();
    const Duration left = deadline - started;
    if (left < milliseconds(100)) return deadline;
    return started + std::min(left / 2, std::max<Duration>(options_.ttl / 3, std::chrono::seconds(1)));
  }

  void cancel() EXCLUDES(mutex_) {
    {
      const MutexLock lock(mutex_);
      cancelled_ = true;
    }
    wakeup_.notify_all();
    store_->cancel();
  }

  Result<void> going_on() EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (cancelled_)
      return make_error(Errc::cancelled, "the lease store is not asked any more: this node stops");
    return {};
  }

  DocumentStore& store() { return *store_; }
  const DocumentLeaserOptions& options() const { return options_; }
  MonotonicTime now() const { return options_.clock->now(); }

 private:
  const DocumentLeaserOptions options_;
  const std::unique_ptr<DocumentStore> store_;
  Mutex mutex_;
  CondVar wakeup_;
  bool cancelled_ GUARDED_BY(mutex_) = false;
};

std::string name_of(const LeaseDocument& document) {
  return document.url.empty() ? document.hostname : document.hostname + " (" + document.url + ")";
}

/// Calls of several threads meet in the store, not here: whoever finds the document changed looks whose it is
/// now.
class DocumentLease final : public Lease {
 public:
  /// `document` was written as `version`; writing began at `started`.
  DocumentLease(std::shared_ptr<Access> access, std::shared_ptr<Access> parting, LeaseDocument document,
                std::string version, MonotonicTime started)
      : access_(std::move(access)),
        parting_(std::move(parting)),
        mine_(std::move(document)),
        version_(std::move(version)),
        expires_(end_of(started)) {}
  /// Written by a process before this one, which may have sent more than it heard of. No text may be written
  /// twice, so counting goes on from the clock: it is ahead of one write a microsecond.
  DocumentLease(std::shared_ptr<Access> access, std::shared_ptr<Access> parting, LeaseDocument document,
                MonotonicTime expires)
      : access_(std::move(access)),
        parting_(std::move(parting)),
        mine_(std::move(document)),
        change_(static_cast<std::uint64_t>(access_->now().time_since_epoch() / std::chrono::microseconds(1))),
        expires_(expires) {}

  std::string identity() const override { return encode_lease_document(mine_); }
  Epoch epoch() const override { return mine_.epoch; }
  Duration renew_interval() const override { return access_->options().ttl / 3; }

  MonotonicTime expires() const override EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    return expires_;
  }

  Result<void> renew(MonotonicTime deadline) override {
    TRY(find_version(deadline));
    for (;;) {
      const MonotonicTime started = access_->now();
      TRY_ASSIGN(const Document next, next_document(true));
      auto outcome = swap(*access_, next, true, deadline);
      if (outcome.has_error()) {
        Error error = std::move(outcome).error();
        // Also a refusal can be taken back before the lease ends.
        if (error.code != Errc::cancelled && error.code != Errc::deadline) error.code = Errc::unavailable;
        return error;
      }
      const MutexLock lock(mutex_);
      if (!note(*outcome)) return lost();
      if (state_ != State::held) return given_up();
      if (!outcome->written) continue;  // an earlier renewal came through after all, and its answer did not
      expires_ = std::max(expires_, end_of(started));
      return {};
    }
  }

  Result<void> release(MonotonicTime deadline) override {
    {
      const MutexLock lock(mutex_);
      if (state_ == State::over) return {};
      state_ = State::released;
      expires_ = kLongAgo;  // I6: before anybody else can have it
    }
    TRY(find_version(deadline));
    for (;;) {
      const auto next = next_document(false);
      if (next.has_error()) return {};  // another thread found it lost, or gave it up
      auto outcome = swap(*access_, *next, false, deadline);
      if (outcome.has_error() && outcome.error().code == Errc::cancelled)
        outcome = swap(*parting_, *next, false, deadline);
      if (outcome.has_error()) return std::move(outcome).error();
      const MutexLock lock(mutex_);
      if (note(*outcome) && !outcome->written) continue;
      state_ = State::over;
      return {};
    }
  }

 private:
  enum class State { held, released, over };

  MonotonicTime end_of(MonotonicTime started) const {
    return started + access_->options().ttl - access_->options().margin;
  }

  /// Of what a process before this one wrote.
  Result<void> find_version(MonotonicTime deadline) EXCLUDES(mutex_) {
    {
      const MutexLock lock(mutex_);
      if (!version_.empty() || state_ == State::over) return {};
    }
    TRY_ASSIGN(Document there, access_->store().read(DocumentName::lease, access_->attempt(deadline)));
    const MutexLock lock(mutex_);
    return note({false, std::move(there)}) ? Result<void>() : lost();
  }

  Result<Document> next_document(bool held) EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (state_ == State::over) return lost();
    if (held && state_ != State::held) return given_up();
    LeaseDocument next = mine_;
    next.held = held;
    next.change = ++change_;
    return Document{encode_lease_document(next), version_};
  }

  Result<Access::Outcome> swap(Access& access, const Document& next, bool held, MonotonicTime deadline) {
    const LeaseView view{held ? mine_.hostname : "", mine_.epoch, mine_.ttl, false};
    return access.swap(DocumentName::lease, next, &view, deadline);
  }

  /// False if the document is not this lease's any more.
  bool note(const Access::Outcome& outcome) REQUIRES(mutex_) {
    bool mine = outcome.written;
    if (!mine) {
      const auto there = parse_lease_document(outcome.there.text);
      mine = there.has_value() && there->held && there->nonce == mine_.nonce;
    }
    if (mine) {
      version_ = outcome.there.version;
    } else {
      state_ = State::over;
      expires_ = kLongAgo;
    }
    return mine;
  }

  Error lost() const {
    return make_error(Errc::stale_epoch,
                      "the lease of epoch " + std::to_string(mine_.epoch.value()) + " was lost");
  }
  Error given_up() const {
    return make_error(Errc::stale_epoch,
                      "the lease of epoch " + std::to_string(mine_.epoch.value()) + " was given up");
  }

  const std::shared_ptr<Access> access_;
  const std::shared_ptr<Access> parting_;  ///< is never cancelled
  const LeaseDocument mine_;
  mutable Mutex mutex_;
  State state_ GUARDED_BY(mutex_) = State::held;
  std::uint64_t change_ GUARDED_BY(mutex_) = 0;
  std::string version_ GUARDED_BY(mutex_);
  MonotonicTime expires_ GUARDED_BY(mutex_);
};

class DocumentLeaser final : public Leaser {
 public:
  DocumentLeaser(std::unique_ptr<DocumentStore> store, std::unique_ptr<DocumentStore> parting,
                 DocumentLeaserOptions options)
      : access_(std::make_shared<Access>(std::move(store), options)),
        parting_(std::make_shared<Access>(std::move(parting), options)) {}

  std::string type() const override { return access_->store().type(); }

  Result<std::unique_ptr<Lease>> acquire(const PrimaryInfo& self, Epoch above,
                                         MonotonicTime deadline) override {
    TRY(check_store(deadline));
    TRY_ASSIGN(Document there, access_->store().read(DocumentName::lease, access_->attempt(deadline)));
    for (;;) {
      TRY_ASSIGN(const Sighting seen, observe(there));
      if (!seen.free) {
        return make_error(Errc::busy, name_of(seen.lease) + " has the lease in epoch " +
                                          std::to_string(seen.lease.epoch.value()));
      }
      LeaseDocument next{.epoch = std::max(seen.lease.epoch, above).next(),
                         .held = true,
                         .hostname = self.hostname,
                         .url = self.url,
                         .ttl = access_->options().ttl,
                         .nonce = random_nonce()};
      const LeaseView view{next.hostname, next.epoch, next.ttl, true};
      const MonotonicTime started = access_->now();
      auto outcome =
          access_->swap(DocumentName::lease, {encode_lease_document(next), there.version}, &view, deadline);
      if (outcome.has_error()) {
        const MutexLock lock(mutex_);
        abandoned_ = next.nonce;
        return std::move(outcome).error();
      }
      there = std::move(outcome->there);
      if (outcome->written) {
        return std::unique_ptr<Lease>(std::make_unique<DocumentLease>(access_, parting_, std::move(next),
                                                                      std::move(there.version), started));
      }
    }
  }

  Result<std::unique_ptr<Lease>> resume(const std::string& identity, Epoch epoch,
                                        MonotonicTime expires) override {
    TRY_ASSIGN(LeaseDocument document, parse_lease_document(identity));
    if (!document.held || document.epoch != epoch || document.nonce.empty())
      return make_error(Errc::invalid_argument, "not a lease of this store's: " + identity);
    return std::unique_ptr<Lease>(
        std::make_unique<DocumentLease>(access_, parting_, std::move(document), expires));
  }

  Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) override {
    TRY(access_->going_on());
    TRY_ASSIGN(const Document there, access_->store().read(DocumentName::lease, deadline));
    TRY_ASSIGN(const Sighting seen, observe(there));
    return seen.primary();
  }

  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime deadline) override {
    std::optional<MonotonicTime> unchanged_until;  // as far as one can tell when the store does not answer
    for (Duration rest = kFirstPause;; rest = std::min(2 * rest, kLongestPause)) {
      TRY(access_->going_on());
      auto there = access_->store().read(DocumentName::lease, access_->attempt(deadline));
      if (there.has_value()) {
        TRY_ASSIGN(const Sighting seen, observe(*there));
        if (seen.primary() != known || access_->now() >= deadline) return seen.primary();
        TRY_ASSIGN(const std::optional<PrimaryInfo> present,
                   watch(known, std::min(deadline, seen.look_again)));
        if (present != known || access_->now() >= deadline) return present;
        unchanged_until = access_->now() + access_->options().ttl;
        rest = kFirstPause;
      } else if (!may_pass(there.error())) {
        return std::move(there).error();
      } else if (!access_->pause(rest, deadline)) {
        TRY(access_->going_on());
        if (unchanged_until.has_value() && access_->now() < *unchanged_until) return known;
        return std::move(there).error();
      }
    }
  }

  Result<ClusterRecord> read_record(MonotonicTime deadline) override {
    TRY(access_->going_on());
    TRY_ASSIGN(Document there, access_->store().read(DocumentName::record, deadline));
    // An administrator may have made an empty one.
    if (there.text.empty()) return ClusterRecord{"", std::move(there.version)};
    if (!there.text.starts_with(kRecordMark) || there.text.size() < kRecordHeader ||
        there.text[kRecordHeader - 1] != '\n')
      return make_error(Errc::corrupt, "the cluster's record in the lease store is not one of Sluice's");
    return ClusterRecord{there.text.substr(kRecordHeader), std::move(there.version)};
  }

  Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) override {
    if (record.text.size() > kLongestRecord)
      return make_error(Errc::too_large, "the cluster's record would have " +
                                             std::to_string(record.text.size()) + " bytes; " +
                                             std::to_string(kLongestRecord) + " are the most");
    TRY(check_store(deadline));
    const Document next{std::string(kRecordMark) + random_nonce() + "\n" + record.text, record.version};
    TRY_ASSIGN(Access::Outcome outcome, access_->swap(DocumentName::record, next, nullptr, deadline));
    if (!outcome.written) return make_error(Errc::busy, "another node has changed the cluster's record");
    return std::move(outcome.there.version);
  }

  void cancel() override { access_->cancel(); }

 private:
  struct Sighting {
    LeaseDocument lease;
    bool free = false;
    MonotonicTime
        look_again;  ///< when it will have stood still for long enough, or else may have been missed

    std::optional<PrimaryInfo> primary() const {
      if (free) return std::nullopt;
      return PrimaryInfo{lease.hostname, lease.url, lease.epoch};
    }
  };

  /// What a document that was just read means.
  Result<Sighting> observe(const Document& there) EXCLUDES(mutex_) {
    TRY_ASSIGN(LeaseDocument lease, parse_lease_document(there.text));
    const MonotonicTime now = access_->now();
    const MutexLock lock(mutex_);
    // The text, not the version: others may put labels on an object of Kubernetes.
    if (there.text != seen_text_) {
      seen_text_ = there.text;
      seen_since_ = now;
    }
    // An attempt of ours that nobody acts on: its answer came too late, or not at all.
    const bool abandoned = !abandoned_.empty() && lease.nonce == abandoned_;
    const bool free = !lease.held || abandoned || now - seen_since_ >= lease.ttl;
    const MonotonicTime look_again = free ? now + access_->options().ttl : seen_since_ + lease.ttl;
    return Sighting{std::move(lease), free, look_again};
  }

  /// Returns the present primary when it is not `known` any more, and at the latest at `until`.
  Result<std::optional<PrimaryInfo>> watch(const std::optional<PrimaryInfo>& known, MonotonicTime until) {
    Result<std::optional<PrimaryInfo>> present = known;
    const auto see = [&](const Document& there) {
      const auto seen = observe(there);
      if (seen.has_error())
        present = seen.error();
      else
        present = seen->primary();
      return present.has_value() && *present == known;
    };
    // Whatever ends a watch too early must not make it a busy loop.
    static_cast<void>(access_->store().watch(see, until));
    if (present.has_value() && *present == known) access_->pause(access_->options().poll_interval, until);
    return present;
  }

  Result<void> check_store(MonotonicTime deadline) EXCLUDES(mutex_) {
    TRY(access_->going_on());
    {
      const MutexLock lock(mutex_);
      if (checked_) return {};
    }
    TRY(access_->store().check(deadline));
    const MutexLock lock(mutex_);
    checked_ = true;
    return {};
  }

  const std::shared_ptr<Access> access_;
  const std::shared_ptr<Access> parting_;
  Mutex mutex_;
  bool checked_ GUARDED_BY(mutex_) = false;
  std::string abandoned_ GUARDED_BY(mutex_);  ///< nonce of the last attempt whose outcome nobody knows
  std::optional<std::string> seen_text_ GUARDED_BY(mutex_);  ///< what was read last…
  MonotonicTime seen_since_ GUARDED_BY(mutex_);              ///< …and when it was for the first time
};

}  // namespace

Result<std::unique_ptr<Leaser>> make_document_leaser(std::unique_ptr<DocumentStore> store,
                                                     std::unique_ptr<DocumentStore> parting,
                                                     DocumentLeaserOptions options) {
  if (options.ttl < milliseconds(100) || options.ttl > std::chrono::hours(1))
    return make_error(Errc::invalid_argument, "a lease's TTL must be between 0.1 seconds and an hour");
  if (options.margin <= Duration::zero() || options.margin > options.ttl / 2)
    return make_error(Errc::invalid_argument,
                      "a lease's margin must be more than nothing and at most half of its TTL");
  if (options.poll_interval <= Duration::zero() || options.poll_interval > options.ttl / 2)
    return make_error(Errc::invalid_argument, "the lease store must be looked at at least twice in a TTL");
  return std::unique_ptr<Leaser>(
      std::make_unique<DocumentLeaser>(std::move(store), std::move(parting), options));
}

}  // namespace sluice::cluster
