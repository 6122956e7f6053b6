#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "replication/sender/publisher.h"
#include "storage/tree/manifest_recorder.h"

namespace sluice::server {

/// Forwards store notifications to the current role's publisher and to the subscribers. Thread-safe.
class StoreObserver final : public storage::DatabaseObserver {
 public:
  /// Its callbacks must not block. `manifest_changed` may be empty.
  struct Subscriber {
    std::function<void(const std::string& database)> durable;
    std::function<void()> manifest_changed;
  };

  void set_publisher(std::shared_ptr<replication::Publisher> publisher) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    publisher_.swap(publisher);
  }
  std::shared_ptr<replication::Publisher> publisher() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return publisher_;
  }
  /// nullptr unless this node captures changes.
  void set_recorder(std::shared_ptr<const storage::ManifestRecorder> recorder) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    recorder_.swap(recorder);
  }
  /// `appended` is called after each append to a log, and must not block. No call is running on return.
  void set_append_listener(std::function<void(const std::string& database)> appended) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    appended_.swap(appended);
  }
  void on_manifest_changed() const {
    if (const auto to = publisher()) to->manifest_changed();
    for (const Subscriber& subscriber : subscribers_)
      if (subscriber.manifest_changed) subscriber.manifest_changed();
  }
  void on_appended(storage::Database& database) override {
    if (const auto to = recorder()) to->record_database(database);
    if (const auto to = publisher()) to->on_appended(database);
    MutexLock lock(mutex_);
    if (appended_) appended_(database.name());
  }
  /// Call before the store is used.
  void subscribe(Subscriber subscriber) { subscribers_.push_back(std::move(subscriber)); }
  void on_durable(storage::Database& database) override {
    if (const auto to = recorder()) to->sync();
    if (const auto to = publisher()) to->on_durable(database);
    for (const Subscriber& subscriber : subscribers_) subscriber.durable(database.name());
  }
  void on_removed(const std::string& name) override {
    if (const auto to = publisher()) to->on_removed(name);
  }

 private:
  std::shared_ptr<const storage::ManifestRecorder> recorder() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return recorder_;
  }

  std::vector<Subscriber> subscribers_;
  mutable Mutex mutex_{"StoreObserver"};
  std::shared_ptr<replication::Publisher> publisher_ GUARDED_BY(mutex_);
  std::shared_ptr<const storage::ManifestRecorder> recorder_ GUARDED_BY(mutex_);
  std::function<void(const std::string&)> appended_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
