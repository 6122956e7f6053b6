#include "server/forwarding/halts.h"

#include "base/log.h"

namespace sluice::server {
namespace {

constexpr int kReleaseWaitMs = 2000;
constexpr int kExpiryWaitMs = 500;

Error halt_has_ended(const std::string& database) {
  return make_error(Errc::not_found,
                    "the halt of '" + database +
                        "' has ended: it was not renewed in time, or the connection to the primary was lost");
}

}  // namespace

Halts::Halts(Hooks hooks)
    : hooks_(std::move(hooks)),
      expiry_(kHaltTtlMs, [this](const std::string& database) { end(database, "", kExpiryWaitMs); }) {}

Result<Halt> Halts::halt(const std::string& database, const std::string& id) {
  {
    MutexLock lock(mutex_);
    if (!id.empty()) {
      const auto it = halts_.find(database);
      if (it == halts_.end() || it->second.id != id) return halt_has_ended(database);
      expiry_.touch(database);
      if (hooks_.holds(database)) return it->second;
      end_soon(database);
      return halt_has_ended(database);
    }
    if (!halts_.try_emplace(database).second)
      return make_error(Errc::busy, "'" + database + "' is halted by another program of this node");
  }
  Result<Halt> begun = hooks_.begin(database);
  MutexLock lock(mutex_);
  if (begun.has_error()) {
    halts_.erase(database);
    return begun;
  }
  begun->id = random_nonce();
  begun->ttl_ms = kHaltTtlMs;
  halts_[database] = *begun;
  expiry_.touch(database);
  if (!hooks_.holds(database)) end_soon(database);  // the token was lost meanwhile
  LOG_INFO("{}: halted; only the clients of this node can write", database);
  return begun;
}

Result<void> Halts::end_halt(const std::string& database, const std::string& id) {
  return !id.empty() && end(database, id, kReleaseWaitMs) ? Result<void>() : halt_has_ended(database);
}

bool Halts::end(const std::string& database, const std::string& id, int wait_ms) {
  {
    MutexLock lock(mutex_);
    const auto it = halts_.find(database);
    if (it == halts_.end() || it->second.id.empty() || (!id.empty() && it->second.id != id)) return false;
    it->second.id.clear();
  }
  hooks_.end(database, wait_ms);
  LOG_INFO("{}: the halt has ended", database);
  MutexLock lock(mutex_);
  halts_.erase(database);
  return true;
}

void Halts::end_all() {
  std::map<std::string, Halt> all;
  {
    MutexLock lock(mutex_);
    all = halts_;
  }
  for (const auto& [database, halt] : all) end(database, "", 0);
}

}  // namespace sluice::server
