// The halt lock (docs/decisions/0011-halt-lock.md) as nodes and `sluice run --halt` ask for it:
//   POST   /v1/halt?database=NAME[&node=HOST]             a new one; from a replica's node, or from a program
//   beside it POST   /v1/halt?database=NAME&id=ID                   holds it for another ttl_ms DELETE
//   /v1/halt?database=NAME&id=ID                   gives it back POST
//   /v1/halt/commit?database=NAME&id=ID&epoch=N    a change set, on the primary
#pragma once

#include <string>

#include "server/api/http_server.h"
#include "storage/ids.h"

namespace sluice::server {

struct Halt {
  std::string id;
  Epoch epoch;  ///< of the primary
  Pos pos;      ///< of the database when it was given, or now
  int ttl_ms = 0;
};

inline constexpr int kHaltTtlMs = 10'000;

/// Thread-safe; calls may block.
class HaltApi {
 public:
  virtual ~HaltApi() = default;
  /// `id` empty: a new one, for the node `node`, or for a program of this node. Errc::busy: somebody has it;
  /// Errc::not_found: no such database, or the halt is over.
  virtual Result<Halt> halt(const std::string& database, const std::string& id, const std::string& node) = 0;
  virtual Result<void> end_halt(const std::string& database, const std::string& id) = 0;
  /// See storage::apply::HaltedDatabase::commit().
  virtual Result<void> commit_halted(const std::string& database, const std::string& id, Epoch epoch,
                                     const std::string& image);
};

Result<HttpResponse> halt_request(HaltApi& halts, const HttpRequest& request);
/// Errc::protocol.
Result<Halt> parse_halt(std::string_view json);

}  // namespace sluice::server
