#pragma once

#include <memory>
#include <thread>

#include "base/mutex.h"
#include "server/access/secrets.h"

namespace sluice::server {

/// Holds a node's secrets, and loads them again when their files change. It compares the files every second,
/// because inotify misses replaced symbolic links and network file systems. Invalid files are logged, and the
/// previous secrets stay in use. Thread-safe.
class SecretStore {
 public:
  /// Fails like Secrets::load().
  static Result<std::unique_ptr<SecretStore>> open(SecretFiles files);
  ~SecretStore();

  const SecretFiles& files() const { return files_; }
  std::shared_ptr<const Secrets> current() const EXCLUDES(mutex_);
  net::Credentials credentials() const { return current()->own; }
  /// Loads the files now, and logs the outcome.
  Result<void> reload() EXCLUDES(reload_mutex_);
  /// Replaces the function that runs after each reload. It must not block.
  void on_reload(std::function<void()> listener) EXCLUDES(reload_mutex_);

 private:
  explicit SecretStore(SecretFiles files) : files_(std::move(files)) {}
  Result<void> load() EXCLUDES(mutex_);
  void watch(std::string loaded) EXCLUDES(mutex_);

  const SecretFiles files_;
  Mutex reload_mutex_ ACQUIRED_BEFORE(mutex_);
  std::function<void()> listener_ GUARDED_BY(reload_mutex_) = [] {};
  mutable Mutex mutex_;
  std::shared_ptr<const Secrets> current_ GUARDED_BY(mutex_);
  bool stopping_ GUARDED_BY(mutex_) = false;
  CondVar stopped_;
  std::thread watcher_;
};

}  // namespace sluice::server
