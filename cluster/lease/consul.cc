#include "cluster/lease/consul.h"

#include <algorithm>
#include <atomic>
#include <charconv>
#include <utility>

#include "cluster/lease/consul_client.h"
#include "cluster/lease/key_value_text.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;

constexpr int kAttempts = 5;
/// Delay before the next read when Consul responds early without a change.
constexpr Duration kPause = milliseconds(100);

struct Clients {
  std::shared_ptr<ConsulClient> working;
  std::shared_ptr<ConsulClient> parting;  ///< releases leases, even after cancel()
};

class ConsulLease final : public Lease {
 public:
  ConsulLease(Clients clients, std::string session, Epoch epoch, const ConsulLeaseOptions& options,
              MonotonicTime expires)
      : clients_(std::move(clients)),
        session_(std::move(session)),
        epoch_(epoch),
        margin_(options.margin),
        ttl_(options.ttl),
        expires_(expires) {}

  Epoch epoch() const override { return epoch_; }
  MonotonicTime expires() const override { return expires_; }
  Duration renew_interval() const override { return ttl_.load() / 3; }

  Result<void> renew(MonotonicTime deadline) override {
    const MonotonicTime begin = monotonic_now();
    const Result<Duration> ttl = clients_.working->renew_session(session_, deadline);
    if (ttl.has_error()) return ttl.error().code == Errc::not_found ? lost() : ttl.error();
    // The session can outlive its lock if an operator deletes the key.
    TRY_ASSIGN(const ConsulKey key, clients_.working->get(clients_.working->key(), 0, deadline));
    if (key.session != session_) return lost();
    ttl_ = *ttl;
    MonotonicTime before = expires_;
    const MonotonicTime expires = begin + *ttl - margin_;
    while (before < expires && !expires_.compare_exchange_weak(before, expires)) continue;
    return {};
  }

  /// Unlocks first, because destroying a session that holds a lock starts the lock delay.
  Result<void> release(MonotonicTime deadline) override {
    TRY(clients_.parting->unlock(clients_.parting->key(), session_, deadline));
    return clients_.parting->destroy_session(session_, deadline);
  }

  std::string identity() const override { return session_; }

 private:
  Error lost() const {
    return make_error(Errc::stale_epoch,
                      "the lease of epoch " + std::to_string(epoch_.value()) + " has ended in Consul");
  }

  const Clients clients_;
  const std::string session_;
  const Epoch epoch_;
  const Duration margin_;
  std::atomic<Duration> ttl_;  ///< Consul raises it under load
  std::atomic<MonotonicTime> expires_;
};

class ConsulLeaser final : public Leaser {
 public:
  ConsulLeaser(ConsulLeaseOptions options, Clients clients)
      : options_(std::move(options)),
        clients_(std::move(clients)),
        key_(client().key()),
        epoch_key_(key_ + "/epoch"),
        record_key_(key_ + "/record") {}

  std::string type() const override { return "consul"; }

  Result<std::unique_ptr<Lease>> acquire(const PrimaryInfo& self, Epoch above,
                                         MonotonicTime deadline) override {
    for (int attempt = 0; attempt < kAttempts; ++attempt) {
      TRY_ASSIGN(const auto present, primary(deadline));
      if (present.has_value())
        return make_error(Errc::busy, present->hostname + " (" + present->url + ") holds the lease");
      TRY_ASSIGN(const ConsulKey highest, client().get(epoch_key_, 0, deadline));
      Epoch epoch{0};
      if (highest.modified != 0) {
        TRY_ASSIGN(epoch, parse_epoch(epoch_key_, highest.value));
      }
      PrimaryInfo info = self;
      info.epoch = next_epoch(epoch, above);
      const MonotonicTime begin = monotonic_now();
      TRY_ASSIGN(const std::string session,
                 client().create_session(options_.ttl, options_.lock_delay, deadline));
      const Result<std::uint64_t> taken =
          client().write({{key_, encode_primary(info), session, 0},
                          {epoch_key_, encode_epoch(info.epoch), "", highest.modified}},
                         deadline);
      if (taken.has_value()) {
        return std::unique_ptr<Lease>(std::make_unique<ConsulLease>(clients_, session, info.epoch, options_,
                                                                    begin + options_.ttl - options_.margin));
      }
      // After a lost response the write may still take effect, but not once the session has ended.
      static_cast<void>(client().destroy_session(session, deadline));
      if (taken.error().code != Errc::busy) return taken.error();
      // A stale index means that another node acquired and released the lease meanwhile: retry.
      if (taken.error().message.find("index is stale") == std::string::npos)
        return make_error(Errc::busy,
                          "another node holds the lease, or has just lost it: " + taken.error().message);
    }
    return make_error(Errc::busy, "other nodes keep acquiring and releasing the lease");
  }

  Result<std::unique_ptr<Lease>> resume(const std::string& identity, Epoch epoch,
                                        MonotonicTime expires) override {
    return std::unique_ptr<Lease>(
        std::make_unique<ConsulLease>(clients_, identity, epoch, options_, expires));
  }

  Result<std::optional<PrimaryInfo>> primary(MonotonicTime deadline) override {
    TRY_ASSIGN(const ConsulKey key, client().get(key_, 0, deadline));
    return holder(key);
  }

  Result<std::optional<PrimaryInfo>> await_change(const std::optional<PrimaryInfo>& known,
                                                  MonotonicTime deadline) override {
    TRY_ASSIGN(ConsulKey key, client().get(key_, 0, deadline));
    for (;;) {
      TRY_ASSIGN(auto present, holder(key));
      if (present != known || monotonic_now() >= deadline) return present;
      const MonotonicTime begin = monotonic_now();
      Result<ConsulKey> next = client().get(key_, key.index, deadline);
      if (next.has_error() && next.error().code == Errc::cancelled) return next.error();
      if (monotonic_now() >= deadline && next.has_error()) return present;
      // A lower index comes from a different or restored store: restart the watch.
      const bool anew = next.has_error() || next->index < key.index;
      if (anew || next->modified == key.modified) TRY(client().pause(std::min(deadline, begin + kPause)));
      if (anew) {
        next = client().get(key_, 0, deadline);
        if (next.has_error()) return next.error();
      }
      key = std::move(*next);
    }
  }

  Result<ClusterRecord> read_record(MonotonicTime deadline) override {
    TRY_ASSIGN(const ConsulKey record, client().get(record_key_, 0, deadline));
    if (record.modified == 0) return ClusterRecord{};
    return ClusterRecord{record.value, std::to_string(record.modified)};
  }

  Result<std::string> write_record(const ClusterRecord& record, MonotonicTime deadline) override {
    TRY(check_record(record.text));
    std::uint64_t modified = 0;
    const char* end = record.version.data() + record.version.size();
    if (!record.version.empty() && std::from_chars(record.version.data(), end, modified).ptr != end)
      return make_error(Errc::invalid_argument, "invalid Consul record version: " + record.version);
    const Result<std::uint64_t> written =
        client().write({{record_key_, record.text, "", modified}}, deadline);
    if (written.has_value()) return std::to_string(*written);
    if (written.error().code != Errc::busy) return written.error();
    return make_error(Errc::busy, "another node has changed the cluster record");
  }

  void cancel() override { client().cancel(); }

 private:
  ConsulClient& client() const { return *clients_.working; }

  Result<std::optional<PrimaryInfo>> holder(const ConsulKey& key) const {
    if (key.session.empty()) return std::optional<PrimaryInfo>();
    TRY_ASSIGN(PrimaryInfo info, parse_primary(key_, key.value));
    return std::optional<PrimaryInfo>(std::move(info));
  }

  const ConsulLeaseOptions options_;
  const Clients clients_;
  const std::string key_;
  const std::string epoch_key_;
  const std::string record_key_;
};

Result<void> check(const ConsulLeaseOptions& options) {
  const auto wrong = [](const std::string& what) {
    return make_error(Errc::invalid_argument, "Consul lease: " + what);
  };
  if (options.key.empty() || options.key.starts_with('/') || options.key.ends_with('/'))
    return wrong("the key must not be empty, nor begin or end with '/'");
  if (options.ttl < milliseconds(100) || options.ttl > std::chrono::hours(24))
    return wrong("the TTL must be at most a day, and Consul requires at least ten seconds");
  if (options.lock_delay < milliseconds(1) || options.lock_delay > seconds(60))
    return wrong("the lock delay must be positive and at most a minute");
  if (options.margin < Duration::zero() || options.margin > options.ttl / 3)
    return wrong("the margin must be at most a third of the TTL");
  return {};
}

}  // namespace

Result<std::unique_ptr<Leaser>> make_consul_leaser(ConsulLeaseOptions options) {
  TRY(check(options));
  Clients clients;
  TRY_ASSIGN(clients.working, ConsulClient::create(options));
  TRY_ASSIGN(clients.parting, ConsulClient::create(options));
  return std::unique_ptr<Leaser>(std::make_unique<ConsulLeaser>(std::move(options), std::move(clients)));
}

}  // namespace sluice::cluster
