// HTTP API of the halt lock (decision 0011), used by replicas and by `sluice run --halt`:
//   POST   /v1/halt?database=NAME[&node=HOST]            acquire, for replica HOST or for a local program
//   POST   /v1/halt?database=NAME&id=ID                  renew for another ttl_ms
//   DELETE /v1/halt?database=NAME&id=ID                  release
//   POST   /v1/halt/commit?database=NAME&id=ID&epoch=N   commit a change set on the primary
#pragma once

#include <string>

#include "net/http_server.h"
#include "storage/ids.h"

namespace sluice::server {

struct Halt {
  std::string id;
  Epoch epoch;  ///< the primary's epoch
  Pos pos;      ///< the database's position at the grant or renewal
  int ttl_ms = 0;
};

inline constexpr int kHaltTtlMs = 10'000;

/// Thread-safe; calls may block.
class HaltApi {
 public:
  virtual ~HaltApi() = default;
  /// Renews lock `id`. If `id` is empty, acquires a lock for `node` (empty: a local program). Errc::busy: the
  /// lock is already held. Errc::not_found: no such database, or the lock has ended.
  virtual Result<Halt> halt(const std::string& database, const std::string& id, const std::string& node) = 0;
  virtual Result<void> end_halt(const std::string& database, const std::string& id) = 0;
  /// See storage::apply::HaltedDatabase::commit().
  virtual Result<void> commit_halted(const std::string& database, const std::string& id, Epoch epoch,
                                     const std::string& image);
};

Result<net::ServerResponse> halt_request(HaltApi& halts, const net::ServerRequest& request);
/// Parses the response of POST /v1/halt. Returns Errc::protocol if it is malformed.
Result<Halt> parse_halt(std::string_view json);

}  // namespace sluice::server
