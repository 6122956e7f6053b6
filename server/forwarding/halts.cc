#include "server/forwarding/halts.h"

#include "base/check.h"
#include "base/log.h"

namespace sluice::server {
namespace {

Error halt_has_ended(const std::string& database) {
  return make_error(Errc::not_found,
                    "the halt of '" + database +
                        "' has ended: it was not renewed in time, or the connection to the primary was lost");
}

}  // namespace

Halts::Halts(replication::TokenHolder& tokens, Position position)
    : tokens_(tokens),
      position_(std::move(position)),
      expiry_("halt-expiry", 1, [this](const std::string& database) { end(database, ""); }) {}

Result<Halt> Halts::halt(const std::string& database, const std::string& id) {
  {
    MutexLock lock(mutex_);
    if (!id.empty()) {
      const auto it = halts_.find(database);
      if (it == halts_.end() || it->second.id != id) return halt_has_ended(database);
      expiry_.reschedule(database, deadline_in(std::chrono::milliseconds(kHaltTtlMs)));
      if (tokens_.is_pinned(database)) return it->second;
      end_soon(database);
      return halt_has_ended(database);
    }
    if (!halts_.try_emplace(database).second)
      return make_error(Errc::busy, "'" + database + "' is halted by another program of this node");
  }
  const Result<Epoch> epoch = tokens_.pin(database, deadline_in(kHaltTokenWait));
  const Pos pos = position_(database);
  MutexLock lock(mutex_);
  CHECK(halts_.at(database).id.empty());  // this call has reserved the entry, and end() skips it
  if (epoch.has_error()) {
    halts_.erase(database);
    return epoch.error();
  }
  const Halt begun = halts_[database] = Halt{random_nonce(), *epoch, pos, kHaltTtlMs};
  expiry_.reschedule(database, deadline_in(std::chrono::milliseconds(kHaltTtlMs)));
  if (!tokens_.is_pinned(database)) end_soon(database);  // the token was lost meanwhile
  LOG_INFO("{}: halted; only the clients of this node can write", database);
  return begun;
}

Result<void> Halts::end_halt(const std::string& database, const std::string& id) {
  return !id.empty() && end(database, id) ? Result<void>() : halt_has_ended(database);
}

bool Halts::end(const std::string& database, const std::string& id) {
  {
    MutexLock lock(mutex_);
    const auto it = halts_.find(database);
    if (it == halts_.end() || it->second.id.empty() || (!id.empty() && it->second.id != id)) return false;
    it->second.id.clear();
  }
  tokens_.unpin(database);
  LOG_INFO("{}: the halt has ended", database);
  MutexLock lock(mutex_);
  CHECK(halts_.at(database).id.empty());
  halts_.erase(database);
  return true;
}

void Halts::end_all() {
  std::map<std::string, Halt> all;
  {
    MutexLock lock(mutex_);
    all = halts_;
  }
  for (const auto& [database, halt] : all) end(database, "");
}

}  // namespace sluice::server
