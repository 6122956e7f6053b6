#pragma once

#include <map>

#include "replication/tokens/token_holder.h"
#include "server/forwarding/halt_api.h"

namespace sluice::server {

/// The halts of a node: tokens that it keeps for `sluice cluster run --halt`, as long as that command renews
/// them. Thread-safe.
class Halts final : public HaltApi {
 public:
  using Position = std::function<Pos(const std::string& database)>;
  /// `tokens` must outlive this object.
  Halts(replication::TokenHolder& tokens, Position position);

  Result<Halt> halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  Result<void> end_halt(const std::string& database, const std::string& id) override EXCLUDES(mutex_);
  /// Ends the database's halt in the background. Does not block.
  void end_soon(const std::string& database) { expiry_.reschedule(database, monotonic_now()); }
  void end_all() EXCLUDES(mutex_);
  /// Nothing runs in the background afterwards.
  void stop() { expiry_.join(); }

 private:
  /// An empty `id` matches every halt. False if there is no such halt.
  bool end(const std::string& database, const std::string& id) EXCLUDES(mutex_);

  replication::TokenHolder& tokens_;
  const Position position_;
  Mutex mutex_{"Halts"};
  std::map<std::string, Halt> halts_ GUARDED_BY(mutex_);  ///< the id is empty while a halt begins or ends
  Scheduler expiry_;                                      ///< last, because its thread uses the others
};

}  // namespace sluice::server
