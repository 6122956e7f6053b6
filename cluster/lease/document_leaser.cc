#include "cluster/lease/document_leaser.h"

#include <algorithm>
#include <utility>

#include "base/mutex.h"
#include "cluster/lease/lease_document.h"
#include "cluster/lease/pause.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;

constexpr Duration kFirstPause = milliseconds(20);
constexpr Duration kLongestPause = std::chrono::seconds(1);
/// await_change() reports a store that fails for this long, instead of retrying until its deadline.
constexpr Duration kOutage = std::chrono::seconds(2);
constexpr std::size_t kLongestRecord = std::size_t{64} << 10;
// The record document is this prefix, a nonce, a line feed and the record. The nonce makes each text unique.
constexpr std::string_view kRecordMark = "sluice-record 1 ";
constexpr std::size_t kRecordHeader = kRecordMark.size() + 32 + 1;

/// True if a retry may succeed.
bool is_transient(const Error& error) {
  return error.code == Errc::unavailable || error.code == Errc::deadline;
}

/// Adds retries and cancellation to a store. Shared by the leaser and its leases. Thread-safe.
class Access {
 public:
  Access(std::unique_ptr<DocumentStore> store, DocumentLeaserOptions options)
      : options_(options), store_(std::move(store)) {}

  struct Outcome {
    bool written = false;
    Document there;  ///< the current document, written by this node or another
  };

  /// Writes `document.text`, which must be unique, if the stored version is `document.version`. Fails if the
  /// store rejects the write or the outcome is still unknown at the deadline.
  Result<Outcome> swap(DocumentName name, const Document& document, const LeaseView* view,
                       MonotonicTime deadline) {
    for (Duration rest = kFirstPause;; rest = std::min(2 * rest, kLongestPause)) {
      auto written = store_->write(name, document, view, attempt(deadline));
      if (written.has_value()) return Outcome{true, {document.text, std::move(*written)}};
      Error error = std::move(written).error();
      if (error.code != Errc::busy && !is_transient(error)) return error;

      // Read back. Even a conflict can mean success, if the request was resent after a lost response.
      auto there = store_->read(name, attempt(deadline));
      if (there.has_value()) {
        if (there->text == document.text) return Outcome{true, std::move(*there)};
        if (there->version != document.version) return Outcome{false, std::move(*there)};
        // Not written yet. A retry is safe, because only one of the requests can match this version.
      } else if (!is_transient(there.error())) {
        return std::move(there).error();
      }
      if (!pause(rest, deadline)) {
        TRY(check_cancelled());
        return make_error(error.code == Errc::busy ? Errc::unavailable : error.code,
                          std::move(error.message));
      }
    }
  }

  /// False when it was cut short by the deadline or by cancel().
  bool pause(Duration duration, MonotonicTime deadline) {
    const Duration left = deadline - now();
    // now() may be a test clock, but the sleep uses the system clock.
    return pause_.until(deadline_in(std::min(duration, left))).has_value() && duration < left;
  }

  /// The deadline of one request, early enough to retry after a lost response.
  MonotonicTime attempt(MonotonicTime deadline) const {
    const MonotonicTime started = now();
    const Duration left = deadline - started;
    if (left < milliseconds(100)) return deadline;
    return started + std::min(left / 2, std::max<Duration>(options_.ttl / 3, std::chrono::seconds(1)));
  }

  void cancel() {
    pause_.cancel();
    store_->cancel();
  }

  Result<void> check_cancelled() {
    if (pause_.until(kLongAgo).has_value()) return {};
    return make_error(Errc::cancelled, "lease store request cancelled: the node is stopping");
  }

  DocumentStore& store() { return *store_; }
  const DocumentLeaserOptions& options() const { return options_; }
  MonotonicTime now() const { return options_.clock->now(); }

 private:
  const DocumentLeaserOptions options_;
  const std::unique_ptr<DocumentStore> store_;
  Pause pause_;
};

std::string name_of(const LeaseDocument& document) {
  return document.url.empty() ? document.hostname : document.hostname + " (" + document.url + ")";
}

/// The store serializes concurrent calls: a thread that finds the document changed checks its holder.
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
  /// Resumes the lease of the previous process, which may have sent unconfirmed writes. To keep texts unique,
  /// the change counter restarts from the clock in microseconds, which exceeds any earlier count.
  /// For a permanent lease, an `expires` within one TTL is the end of its last confirmation.
  DocumentLease(std::shared_ptr<Access> access, std::shared_ptr<Access> parting, LeaseDocument document,
                MonotonicTime expires)
      : access_(std::move(access)),
        parting_(std::move(parting)),
        mine_(std::move(document)),
        change_(static_cast<std::uint64_t>(access_->now().time_since_epoch() / std::chrono::microseconds(1))),
        expires_(mine_.is_permanent && expires > end_of(access_->now()) ? kLongAgo : expires) {}

  std::string identity() const override { return encode_lease_document(mine_); }
  Epoch epoch() const override { return mine_.epoch; }
  Duration renew_interval() const override { return access_->options().ttl / 3; }

  MonotonicTime expires() const override EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    return mine_.is_permanent && state_ == State::held ? MonotonicTime::max() : expires_;
  }

  MonotonicTime confirmed_until() const override EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    return expires_;
  }

  Result<void> renew(MonotonicTime deadline) override {
    if (mine_.is_permanent) return confirm(deadline);
    TRY(find_version(deadline));
    for (;;) {
      const MonotonicTime started = access_->now();
      TRY_ASSIGN(const Document next, next_document(true));
      auto outcome = swap(*access_, next, true, deadline);
      if (outcome.has_error()) {
        Error error = std::move(outcome).error();
        // A rejection may also be temporary, so the caller retries until the lease expires.
        if (error.code != Errc::cancelled && error.code != Errc::deadline) error.code = Errc::unavailable;
        return error;
      }
      const MutexLock lock(mutex_);
      if (!note(*outcome)) return lost();
      if (state_ != State::held) return given_up();
      if (!outcome->written) continue;  // an earlier renewal succeeded, but its response was lost
      expires_ = std::max(expires_, end_of(started));
      return {};
    }
  }

  Result<void> release(MonotonicTime deadline) override {
    {
      const MutexLock lock(mutex_);
      if (state_ == State::over) return {};
      state_ = State::released;
      expires_ = kLongAgo;  // before another node can acquire it (I6)
    }
    TRY(find_version(deadline));
    for (;;) {
      const auto next = next_document(false);
      if (next.has_error()) return {};  // another thread released the lease or found it lost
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

  Result<void> confirm(MonotonicTime deadline) EXCLUDES(mutex_) {
    const MonotonicTime started = access_->now();
    TRY_ASSIGN(Document there, access_->store().read(DocumentName::lease, access_->attempt(deadline)));
    const MutexLock lock(mutex_);
    if (state_ != State::held || !note({false, std::move(there)})) return lost();
    expires_ = std::max(expires_, end_of(started));
    return {};
  }

  /// Reads the document version of a resumed lease.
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

  /// Returns false if the document no longer belongs to this lease.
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
                      "the lease of epoch " + std::to_string(mine_.epoch.value()) + " was released");
  }

  const std::shared_ptr<Access> access_;
  const std::shared_ptr<Access> parting_;  ///< never cancelled
  const LeaseDocument mine_;
  mutable Mutex mutex_{"DocumentLease"};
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

  Result<void> check(MonotonicTime deadline) override EXCLUDES(mutex_) {
    TRY(access_->check_cancelled());
    {
      const MutexLock lock(mutex_);
      if (checked_) return {};
    }
    TRY(access_->store().check(deadline));
    const MutexLock lock(mutex_);
    checked_ = true;
    return {};
  }

  Result<std::unique_ptr<Lease>> take_over(const PrimaryInfo& self, Epoch above, Epoch replaced,
                                           MonotonicTime deadline) override {
    TRY(check(deadline));
    TRY_ASSIGN(Document there, read_lease(access_->attempt(deadline)));
    for (;;) {
      TRY_ASSIGN(const Sighting seen, observe(there));
      if (!seen.free && (replaced == Epoch(0) || seen.lease.epoch != replaced)) {
        return make_error(Errc::busy, name_of(seen.lease) + " has the lease in epoch " +
                                          std::to_string(seen.lease.epoch.value()));
      }
      LeaseDocument next{.epoch = std::max(seen.lease.epoch, above).next(),
                         .held = true,
                         .hostname = self.hostname,
                         .url = self.url,
                         .ttl = access_->options().ttl,
                         .nonce = random_nonce(),
                         .is_permanent = access_->options().is_permanent};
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
      return make_error(Errc::invalid_argument, "invalid lease identity: " + identity);
    if (const MutexLock lock(mutex_); document.is_permanent) checked_ = true;  // before its acquisition
    return std::unique_ptr<Lease>(
        std::make_unique<DocumentLease>(access_, parting_, std::move(document), expires));
  }

  Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) override {
    TRY(access_->check_cancelled());
    TRY_ASSIGN(const Document there, read_lease(deadline));
    TRY_ASSIGN(const Sighting seen, observe(there));
    return seen.primary();
  }

  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime deadline) override {
    std::optional<MonotonicTime> unchanged_until;  // assumed while the store does not respond
    MonotonicTime report_at = access_->now() + kOutage;
    for (Duration rest = kFirstPause;; rest = std::min(2 * rest, kLongestPause)) {
      TRY(access_->check_cancelled());
      auto there = read_lease(access_->attempt(deadline));
      if (there.has_value()) {
        TRY_ASSIGN(const Sighting seen, observe(*there));
        if (seen.primary() != known || access_->now() >= deadline) return seen.primary();
        TRY_ASSIGN(const std::optional<PrimaryInfo> present,
                   watch(known, std::min(deadline, seen.look_again)));
        if (present != known || access_->now() >= deadline) return present;
        unchanged_until = access_->now() + access_->options().ttl;
        report_at = access_->now() + kOutage;
        rest = kFirstPause;
      } else if (!is_transient(there.error()) || (access_->now() >= report_at && access_->now() < deadline)) {
        return std::move(there).error();
      } else if (!access_->pause(rest, deadline)) {
        TRY(access_->check_cancelled());
        if (unchanged_until.has_value() && access_->now() < *unchanged_until) return known;
        return std::move(there).error();
      }
    }
  }

  Result<ClusterRecord> read_record(MonotonicTime deadline) override {
    TRY(access_->check_cancelled());
    TRY_ASSIGN(Document there, access_->store().read(DocumentName::record, deadline));
    // An administrator may have created an empty document.
    if (there.text.empty()) return ClusterRecord{"", std::move(there.version)};
    if (!there.text.starts_with(kRecordMark) || there.text.size() < kRecordHeader ||
        there.text[kRecordHeader - 1] != '\n')
      return make_error(Errc::corrupt, "the cluster record in the lease store was not written by Sluice");
    return ClusterRecord{there.text.substr(kRecordHeader), std::move(there.version)};
  }

  Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) override {
    if (record.text.size() > kLongestRecord)
      return make_error(Errc::too_large, "the cluster record would have " +
                                             std::to_string(record.text.size()) + " bytes; " +
                                             std::to_string(kLongestRecord) + " is the limit");
    TRY(check(deadline));
    const Document next{std::string(kRecordMark) + random_nonce() + "\n" + record.text, record.version};
    TRY_ASSIGN(Access::Outcome outcome, access_->swap(DocumentName::record, next, nullptr, deadline));
    if (!outcome.written) return make_error(Errc::busy, "another node has changed the cluster record");
    return std::move(outcome.there.version);
  }

  void cancel() override { access_->cancel(); }

 private:
  struct Sighting {
    LeaseDocument lease;
    bool free = false;
    MonotonicTime look_again;  ///< the expiry or, for a free lease, when to check for a missed change

    std::optional<PrimaryInfo> primary() const {
      if (free) return std::nullopt;
      return PrimaryInfo{lease.hostname, lease.url, lease.epoch};
    }
  };

  Result<Document> read_lease(MonotonicTime deadline) EXCLUDES(mutex_) {
    Result<Document> there = access_->store().read(DocumentName::lease, deadline);
    const MutexLock lock(mutex_);
    has_read_failed_ = has_read_failed_ || there.has_error();
    return there;
  }

  /// Decides from a freshly read document whether the lease is free.
  Result<Sighting> observe(const Document& there) EXCLUDES(mutex_) {
    TRY_ASSIGN(LeaseDocument lease, parse_lease_document(there.text));
    const MutexLock lock(mutex_);
    const MonotonicTime now = access_->now();
    if (std::exchange(has_read_failed_, false) && access_->options().outage_extends_lease)
      seen_since_ += now - seen_last_;
    seen_last_ = now;
    // Compares the text, because labelling a Kubernetes object also changes its version.
    if (there.text != seen_text_) {
      seen_text_ = there.text;
      seen_since_ = now;
    }
    // This node wrote the lease but never used it, because the response was late or lost.
    const bool abandoned = !abandoned_.empty() && lease.nonce == abandoned_;
    if (lease.is_permanent) seen_since_ = now;
    const bool free = !lease.held || abandoned || now - seen_since_ >= lease.ttl;
    const MonotonicTime look_again = free ? now + access_->options().ttl : seen_since_ + lease.ttl;
    return Sighting{std::move(lease), free, look_again};
  }

  /// Returns the current primary once it differs from `known`, or at `until`.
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
    // The pause prevents a busy loop when watches end early.
    ignore_error(access_->store().watch(see, until), "the caller reads the lease afterwards");
    if (present.has_value() && *present == known) access_->pause(access_->options().poll_interval, until);
    return present;
  }

  const std::shared_ptr<Access> access_;
  const std::shared_ptr<Access> parting_;
  Mutex mutex_{"DocumentLeaser"};
  bool checked_ GUARDED_BY(mutex_) = false;
  std::string abandoned_ GUARDED_BY(mutex_);  ///< nonce of the last attempt with an unknown outcome
  std::optional<std::string> seen_text_ GUARDED_BY(mutex_);  ///< the text last read
  MonotonicTime seen_since_ GUARDED_BY(mutex_);              ///< when that text was first read
  MonotonicTime seen_last_ GUARDED_BY(mutex_);               ///< when it was last read
  bool has_read_failed_ GUARDED_BY(mutex_) = false;          ///< since then
};

}  // namespace

Result<std::unique_ptr<Leaser>> make_document_leaser(
    FunctionRef<Result<std::unique_ptr<DocumentStore>>()> connect, DocumentLeaserOptions options) {
  if (options.ttl < milliseconds(100) || options.ttl > std::chrono::hours(1))
    return make_error(Errc::invalid_argument, "a lease's TTL must be between 0.1 seconds and an hour");
  if (options.margin <= Duration::zero() || options.margin > options.ttl / 2)
    return make_error(Errc::invalid_argument,
                      "a lease's margin must be positive and at most half of its TTL");
  if (options.poll_interval <= Duration::zero() || options.poll_interval > options.ttl / 2)
    return make_error(Errc::invalid_argument, "the poll interval must be positive and at most half the TTL");
  TRY_ASSIGN(auto store, connect());
  TRY_ASSIGN(auto parting, connect());
  return std::unique_ptr<Leaser>(
      std::make_unique<DocumentLeaser>(std::move(store), std::move(parting), options));
}

}  // namespace sluice::cluster
