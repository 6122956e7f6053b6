#pragma once

#include <memory>

#include "base/scheduler.h"
#include "config/secrets.h"

namespace sluice::server {

/// Holds a node's secrets, and loads them again when their files change. It compares the files every second,
/// because inotify misses replaced symbolic links and network file systems. Invalid files are logged, and the
/// previous secrets stay in use. Thread-safe.
class SecretStore {
 public:
  /// Fails like Secrets::load().
  static Result<std::unique_ptr<SecretStore>> open(SecretFiles files);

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
  void compare_files() EXCLUDES(mutex_);

  const SecretFiles files_;
  Mutex reload_mutex_{"SecretStore.reload"};
  std::function<void()> listener_ GUARDED_BY(reload_mutex_) = [] {};
  mutable Mutex mutex_{"SecretStore"};
  std::shared_ptr<const Secrets> current_ GUARDED_BY(mutex_);
  // The files' content at the last load and at the last comparison. Only the watcher uses them.
  std::string loaded_;
  std::string seen_;
  Scheduler watcher_{"secrets", 1, [this](const std::string&) { compare_files(); }};
};

}  // namespace sluice::server
