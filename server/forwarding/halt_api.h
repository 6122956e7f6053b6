// The HTTP API through which `sluice cluster run --halt` makes a node keep a write token (decision 0023):
//   POST   /v1/halt?database=NAME          begin
//   POST   /v1/halt?database=NAME&id=ID    renew for another ttl_ms
//   DELETE /v1/halt?database=NAME&id=ID    end
#pragma once

#include <chrono>
#include <string>

#include "net/http_server.h"
#include "storage/types/ids.h"

namespace sluice::server {

struct Halt {
  std::string id;
  Epoch epoch;  ///< the primary's epoch
  Pos pos;      ///< the database's position at the beginning
  int ttl_ms = 0;
};

inline constexpr int kHaltTtlMs = 10'000;
inline constexpr auto kHaltTokenWait = std::chrono::seconds(10);

/// Thread-safe; calls may block.
class HaltApi {
 public:
  virtual ~HaltApi() = default;
  /// Renews halt `id`, or begins one if `id` is empty. Errc::busy: another program or node keeps the token.
  /// Errc::not_found: no such database, or the halt has ended.
  virtual Result<Halt> halt(const std::string& database, const std::string& id) = 0;
  virtual Result<void> end_halt(const std::string& database, const std::string& id) = 0;
};

/// `halts` is nullptr without write forwarding.
Result<net::ServerResponse> halt_request(HaltApi* halts, const net::ServerRequest& request);
/// Parses the response of POST /v1/halt. Returns Errc::protocol if it is malformed.
Result<Halt> parse_halt(std::string_view json);

}  // namespace sluice::server
