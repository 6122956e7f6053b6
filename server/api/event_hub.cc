#include "server/api/event_hub.h"

#include <boost/json.hpp>
#include <set>

#include "base/clock.h"
#include "base/utf8.h"

namespace sluice::server {
namespace {

namespace json = boost::json;
constexpr std::size_t kPiece = 64 * 1024;
constexpr std::size_t kMaxQueuedEvents = 1024;  ///< queued events per feed; more disconnect the client

json::object position_json(const Pos& pos) {
  return json::object{{"txID", to_hex(pos.txid.value())},
                      {"postApplyChecksum", to_hex(pos.checksum.value())}};
}

json::object primary_json(const PrimaryEvent& primary) {
  json::object data{{"isPrimary", primary.is_primary}};
  if (!primary.hostname.empty()) data["hostname"] = clean_utf8(primary.hostname);
  return data;
}

std::string line(std::string_view type, const std::string* database, json::object data) {
  json::object event{{"type", type}};
  if (database != nullptr) event["db"] = clean_utf8(*database);
  event["data"] = std::move(data);
  return json::serialize(event) + "\n";
}

}  // namespace

class EventHub::Feed final : public net::HttpFeed {
 public:
  Feed(EventHub& hub, const std::map<std::string, Txid>& seen) : hub_(hub), seen_(seen) { ++hub_.listeners_; }
  ~Feed() override { --hub_.listeners_; }

  void start(std::function<void()> wake) override {
    MutexLock lock(mutex_);
    wake_ = std::move(wake);
  }

  std::optional<std::string> read() override {
    std::string text = begun_ ? std::string() : begin();
    std::set<std::string> changed;
    {
      MutexLock lock(mutex_);
      if (overrun_) return std::nullopt;
      for (const std::string& event : queued_) text += event;
      queued_.clear();
      changed.swap(changed_);
    }
    for (auto it = changed.begin(); it != changed.end(); ++it) {
      if (text.size() < kPiece && add_changes(*it, text)) continue;
      MutexLock lock(mutex_);  // leave the remaining databases for the next read
      changed_.insert(it, changed.end());
      break;
    }
    return text;
  }

  void changed(const std::string& database) {
    const auto wake = [&] {
      MutexLock lock(mutex_);
      return changed_.insert(database).second ? wake_ : nullptr;
    }();
    if (wake) wake();
  }

  void queue(std::string event) {
    const auto wake = [&] {
      MutexLock lock(mutex_);
      overrun_ = overrun_ || queued_.size() >= kMaxQueuedEvents;
      if (!overrun_) queued_.push_back(std::move(event));
      return wake_;
    }();
    if (wake) wake();
  }

 private:
  // The feed is already registered, so changes made during this scan are not missed.
  std::string begin() {
    begun_ = true;
    json::object data = primary_json(hub_.primary_());
    json::object positions;
    for (const auto& database : hub_.store_.list()) {
      const Txid upto = database->log().sendable();
      if (upto == Txid(0)) continue;
      const auto [entry, fresh] = seen_.emplace(database->name(), upto);
      if (!fresh && entry->second != upto) {
        MutexLock lock(mutex_);
        changed_.insert(database->name());
      }
      if (const auto pos = database->log().position_at(upto))
        positions[clean_utf8(database->name())] = position_json(*pos);
    }
    data["databases"] = std::move(positions);
    return line("init", nullptr, std::move(data));
  }

  // Returns false if `text` filled up before all changes were added.
  bool add_changes(const std::string& name, std::string& text) {
    const auto database = hub_.store_.find(name);
    if (database == nullptr) return true;
    const storage::ChangeLog& log = database->log();
    const Txid upto = log.sendable();
    Txid& seen = seen_[name];
    while (seen < upto) {
      if (text.size() >= kPiece) return false;
      const auto record = log.find(seen.next());
      if (record.has_error()) break;  // removed by retention or replaced by a snapshot
      const storage::RecordInfo& info = record->info;
      json::object data = position_json(info.pos);
      data["pageSize"] = info.page_size;
      data["commit"] = info.commit;
      data["timestamp"] = format_utc(info.timestamp_ms);
      data["epoch"] = info.epoch.value();
      text += line("tx", &name, std::move(data));
      seen = info.pos.txid;
    }
    if (seen == upto) return true;
    seen = upto;
    text += line("resync", &name, position_json(log.position_at(upto).value_or(Pos{upto})));
    return true;
  }

  EventHub& hub_;
  bool begun_ = false;                ///< used only by read(), one thread at a time
  std::map<std::string, Txid> seen_;  ///< likewise
  Mutex mutex_{"EventHub.feed"};
  std::function<void()> wake_ GUARDED_BY(mutex_);
  std::set<std::string> changed_ GUARDED_BY(mutex_);
  std::vector<std::string> queued_ GUARDED_BY(mutex_);
  bool overrun_ GUARDED_BY(mutex_) = false;
};

std::vector<std::shared_ptr<EventHub::Feed>> EventHub::feeds() {
  std::vector<std::shared_ptr<Feed>> living;
  MutexLock lock(mutex_);
  std::erase_if(feeds_, [&living](const std::weak_ptr<Feed>& feed) {
    auto one = feed.lock();
    if (one == nullptr) return true;
    living.push_back(std::move(one));
    return false;
  });
  return living;
}

void EventHub::changed(const std::string& database) {
  if (listeners_ == 0) return;
  for (const auto& feed : feeds()) feed->changed(database);
}

void EventHub::primary_changed() {
  if (listeners_ == 0) return;
  const std::string event = line("primaryChange", nullptr, primary_json(primary_()));
  for (const auto& feed : feeds()) feed->queue(event);
}

std::shared_ptr<net::HttpFeed> EventHub::subscribe(const std::map<std::string, Txid>& seen) {
  auto feed = std::make_shared<Feed>(*this, seen);
  MutexLock lock(mutex_);
  std::erase_if(feeds_, [](const std::weak_ptr<Feed>& one) { return one.expired(); });
  feeds_.push_back(feed);
  return feed;
}

}  // namespace sluice::server
