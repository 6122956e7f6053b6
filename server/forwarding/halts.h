#pragma once

#include <map>

#include "server/forwarding/halt_api.h"
#include "storage/replica/idle_timer.h"

namespace sluice::server {

/// The halts of a node: tokens that it keeps for `sluice run --halt`, as long as that command renews them.
/// Thread-safe.
class Halts final : public HaltApi {
 public:
  struct Hooks {
    /// Pins the token and lets clients write. Returns the epoch and the position.
    std::function<Result<Halt>(const std::string& database)> begin;
    /// False once clients can no longer write. Does not block.
    std::function<bool(const std::string& database)> holds;
    /// Undoes `begin`. Waits `wait_ms` for a gap between transactions.
    std::function<void(const std::string& database, int wait_ms)> end;
  };
  explicit Halts(Hooks hooks);

  Result<Halt> halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  Result<void> end_halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  /// Ends the database's halt in the background. Does not block.
  void end_soon(const std::string& database) { expiry_.again(database, 0); }
  void end_all() EXCLUDES(mutex_);
  /// No hook runs in the background afterwards.
  void stop() { expiry_.stop(); }

 private:
  /// An empty `id` matches every halt. False if there is no such halt.
  bool end(const std::string& database, const std::string& id, int wait_ms) EXCLUDES(mutex_);

  const Hooks hooks_;
  Mutex mutex_;
  std::map<std::string, Halt> halts_ GUARDED_BY(mutex_);  ///< the id is empty while a halt begins or ends
  storage::IdleTimer expiry_;                             ///< last, because its thread uses the others
};

}  // namespace sluice::server
