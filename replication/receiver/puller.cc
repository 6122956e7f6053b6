#include "replication/receiver/puller.h"

#include <algorithm>
#include <atomic>
#include <utility>

#include "base/log.h"
#include "net/dialer.h"
#include "replication/receiver/upstream_session.h"

namespace sluice::replication {
namespace {

class Puller final : public UpstreamSession::Owner {
 public:
  Puller(storage::Replica& replica, Clock& clock, ThreadPool& pool, const SubscriberOptions& source)
      : source_(source),
        clock_(clock),
        loop_("pull"),
        context_{replica, pool, clock, tasks_,
                 [this](std::shared_ptr<DatabaseFeed> feed) { on_status_changed(std::move(feed)); }} {}

  ~Puller() override {
    leave_upstream(loop_, "the fetch has ended", [this] {
      dialer_ = nullptr;
      return std::move(session_);
    });
    for (const auto& [feed, before] : at_start_) feed->restart();
    tasks_.close();
    tasks_.wait();
    loop_.stop();
  }

  Result<void> run(const std::vector<std::string>& databases, FunctionRef<Result<void>()> may_continue) {
    std::map<std::string, std::shared_ptr<storage::ReplicaDatabase>> known;
    for (const auto& database : context_.replica.list()) known[database->name()] = database;
    for (const std::string& name : databases) {
      const auto it = known.find(name);
      feeds_[name] = std::make_shared<DatabaseFeed>(context_, name, it == known.end() ? nullptr : it->second);
      at_start_.emplace_back(feeds_[name], feeds_[name]->status());
    }
    loop_.post([this] { connect(); });
    TRY(await_outcome(may_continue));
    for (const std::string& name : databases) {
      TRY_ASSIGN(const auto database, context_.replica.database(name));
      TRY(database->sync());
    }
    return {};
  }

  /// True if run() has brought a database further than it was.
  bool has_advanced() const {
    return std::ranges::any_of(at_start_, [](const auto& entry) {
      const auto& [feed, before] = entry;
      const DatabaseFeed::Status now = feed->status();
      return now.logged.txid > before.logged.txid || now.partial_bytes() > before.partial_bytes();
    });
  }

 private:
  // After a failure, the feeds still store the frames that have arrived. has_advanced() must count them.
  bool has_ended() const REQUIRES(mutex_) {
    const auto is_busy = [](const auto& entry) { return entry.first->status().busy; };
    return outcome_ && (outcome_->has_value() || std::ranges::none_of(at_start_, is_busy));
  }

  // The session notices a member that is gone. This limit is for one that only sends heartbeats.
  Result<void> await_outcome(FunctionRef<Result<void>()> may_continue) EXCLUDES(mutex_) {
    constexpr auto kPollInterval = std::chrono::milliseconds(50);
    const auto stall_limit = std::chrono::milliseconds(source_.stall_timeout_ms);
    for (MonotonicTime progressed = clock_.now();;) {
      {
        MutexLock lock(mutex_);
        if (!has_ended()) changed_.wait_until(mutex_, clock_.now() + kPollInterval);
        if (has_ended()) return *outcome_;
      }
      TRY(may_continue());
      if (has_progressed_.exchange(false)) progressed = clock_.now();
      if (clock_.now() - progressed >= stall_limit)
        return make_error(Errc::deadline,
                          fmt::format("nothing was transferred for {} ms", stall_limit.count()));
    }
  }

  void connect() {
    dialer_ = std::make_unique<net::Dialer>(loop_, source_.primary_url, "/v1/stream", source_.credentials());
    dialer_->start(
        std::chrono::milliseconds(source_.connect_timeout_ms), [this](Result<net::Transport> result) {
          dialer_ = nullptr;
          if (result.has_error()) return finish(result.error());
          session_ = std::make_unique<UpstreamSession>(loop_, clock_, context_.memory, *this, source_);
          session_->start(std::move(*result));
        });
  }

  void on_status_changed(std::shared_ptr<DatabaseFeed> feed) {
    has_progressed_ = true;
    loop_.post([this, feed = std::move(feed)] {
      if (session_) {
        session_->status_changed(*feed);
      } else {
        feed->status();
      }
    });
  }

  void finish(Result<void> outcome) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (outcome_) return;
    outcome_ = std::move(outcome);
    changed_.notify_all();
  }

  const Feeds& feeds() const override { return feeds_; }
  std::shared_ptr<DatabaseFeed> feed(const std::string& name) override {
    auto& feed = feeds_[name];  // the member sends only requested databases
    if (!feed) feed = std::make_shared<DatabaseFeed>(context_, name, nullptr);
    return feed;
  }
  ManifestFeed& manifest_feed() override { return manifest_feed_; }
  void session_welcomed(const Welcome& welcome) override {
    LOG_INFO("fetching {} databases from {} ({})", feeds_.size(), welcome.hostname, source_.primary_url);
  }
  void session_synced() override { finish({}); }
  // A candidate takes the lineage from the promises.
  void session_lineage(storage::Lineage, std::function<void(const Result<void>&)> done) override {
    done(make_error(Errc::protocol, "the member sent a lineage during a pull"));
  }
  storage::EpochStore* epochs() override { return context_.replica.epochs(); }
  void session_ready_to_adopt(const StreamOrigin&) override {}
  void session_database_missing(const std::string& name) override {
    finish(make_error(Errc::not_found, source_.primary_url + " does not have the database " + name));
  }
  void session_received_content() override { has_progressed_ = true; }
  void session_heartbeat(const Heartbeat&) override {}
  void session_resync() override {}
  std::optional<std::string> wanted_resync(const std::string&) override { return std::nullopt; }
  void session_ended(const Error& error) override {
    loop_.post([gone = std::shared_ptr<UpstreamSession>(std::move(session_))]() mutable { gone.reset(); });
    finish(error);
  }

  const SubscriberOptions source_;
  Clock& clock_;
  std::atomic<bool> has_progressed_{false};
  EventLoop loop_;
  TaskGroup tasks_;
  FeedContext context_;
  ManifestFeed manifest_feed_{context_, loop_, ManifestFeed::Accept::newer};
  std::vector<std::pair<std::shared_ptr<DatabaseFeed>, DatabaseFeed::Status>> at_start_;
  // Loop thread only, once run() has posted connect().
  Feeds feeds_;
  std::unique_ptr<net::Dialer> dialer_;
  std::unique_ptr<UpstreamSession> session_;

  Mutex mutex_{"Puller"};
  CondVar changed_;
  std::optional<Result<void>> outcome_ GUARDED_BY(mutex_);
};

}  // namespace

Result<void> pull_databases(storage::Replica& replica, Clock& clock, ThreadPool& pool,
                            const SubscriberOptions& source, const std::vector<std::string>& databases,
                            FunctionRef<Result<void>()> may_continue) {
  for (;;) {
    Puller puller(replica, clock, pool, source);
    Result<void> pulled = puller.run(databases, may_continue);
    if (pulled.has_value() || !puller.has_advanced()) return pulled;
    TRY(may_continue());
    LOG_INFO("continuing the fetch from {}: {}", source.primary_url, pulled.error().message);
  }
}

}  // namespace sluice::replication
