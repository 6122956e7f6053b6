#include "server/halt/halt_grants.h"

#include "base/log.h"
#include "server/process/index_process.h"

namespace sluice::server {
namespace {

constexpr auto kTakeDeadline = std::chrono::seconds(10);

Error lock_not_held(const std::string& database) {
  return make_error(Errc::not_found, "no such halt lock on '" + database +
                                         "': it was not renewed in time, or the primary has changed");
}

}  // namespace

HaltGrants::HaltGrants(const NodeParts& parts, Epoch epoch, fuse::Capture& capture)
    : parts_(parts), epoch_(epoch), capture_(capture) {}

void HaltGrants::serve(storage::MountAccess& access) {
  MutexLock lock(mutex_);
  if (access_ != nullptr) return;
  access_ = &access;
  if (access.passthrough()) return;
  wal_index_process_ = std::make_unique<storage::apply::WalIndexProcess>(
      [descriptors = parts_.descriptors] { return start_index_process(descriptors); });
}

Result<Halt> HaltGrants::halt(const std::string& database, const std::string& id, const std::string& node) {
  if (!id.empty()) return renew(database, id);
  if (node.empty())
    return make_error(Errc::invalid_argument,
                      "this node is the primary; local programs can write without a halt lock");
  if (parts_.config.sync.needed(database) > 1) {
    return make_error(Errc::unsupported, "commits in '" + database +
                                             "' wait for several nodes (sync), which the halt lock does not "
                                             "support; run the program on the primary");
  }
  Grant grant{random_nonce(), node, nullptr};
  {
    MutexLock lock(mutex_);
    if (access_ == nullptr) return make_error(Errc::unavailable, "this node is not the primary any more");
    const auto [it, added] = grants_.try_emplace(database, grant);
    if (!added)
      return make_error(Errc::busy, "'" + database + "' is halted by " + it->second.node + " already");
  }
  auto taken = take(database);
  MutexLock lock(mutex_);
  const auto it = grants_.find(database);
  const bool there = it != grants_.end() && it->second.id == grant.id;
  if (taken.has_error()) {
    if (there) grants_.erase(it);
    return std::move(taken).error();
  }
  if (!there) return make_error(Errc::unavailable, "this node is not the primary any more");
  it->second.database = std::move(*taken);
  if (!timer_) {
    timer_ = std::make_unique<storage::apply::IdleTimer>(kHaltTtlMs,
                                                         [this](const std::string& name) { expired(name); });
  }
  timer_->touch(database);
  LOG_INFO("{}: halt lock granted to {}", database, node);
  return Halt{grant.id, epoch_, it->second.database->pos(), kHaltTtlMs};
}

Result<std::shared_ptr<storage::apply::HaltedDatabase>> HaltGrants::take(const std::string& database) {
  const auto known = parts_.store.find(database);
  if (known == nullptr || known->deleted())
    return make_error(Errc::not_found, "there is no database '" + database + "'");
  TRY(capture_.capture_now(database));  // capture would mistake the halt's locks for a writer's
  storage::MountAccess* access = nullptr;
  storage::apply::WalIndexProcess* helper = nullptr;
  {
    MutexLock lock(mutex_);
    if (access_ == nullptr) return make_error(Errc::unavailable, "this node is not the primary any more");
    access = access_;
    helper = wal_index_process_.get();
  }
  const auto capture = [this](const std::string& name) { return capture_.capture_now(name); };
  TRY_ASSIGN(auto halted,
             storage::apply::HaltedDatabase::take({parts_.store, *access, helper, capture}, database,
                                                  system_clock().now() + kTakeDeadline));
  return std::shared_ptr<storage::apply::HaltedDatabase>(std::move(halted));
}

Result<std::shared_ptr<storage::apply::HaltedDatabase>> HaltGrants::find(const std::string& database,
                                                                         const std::string& id) {
  MutexLock lock(mutex_);
  const auto it = grants_.find(database);
  if (it == grants_.end() || it->second.id != id || it->second.database == nullptr)
    return lock_not_held(database);
  return it->second.database;
}

Result<Halt> HaltGrants::renew(const std::string& database, const std::string& id) {
  TRY_ASSIGN(const auto halted, find(database, id));
  MutexLock lock(mutex_);
  const auto it = grants_.find(database);
  if (it == grants_.end() || it->second.id != id) return lock_not_held(database);
  timer_->touch(database);
  return Halt{id, epoch_, halted->pos(), kHaltTtlMs};
}

Result<void> HaltGrants::commit_halted(const std::string& database, const std::string& id, Epoch epoch,
                                       const std::string& image) {
  if (epoch != epoch_) return lock_not_held(database);
  TRY_ASSIGN(const auto halted, find(database, id));
  return halted->commit(image);
}

Result<void> HaltGrants::end_halt(const std::string& database, const std::string& id) {
  TRY_ASSIGN(auto halted, find(database, id));
  halted->end();
  {
    MutexLock lock(mutex_);
    const auto it = grants_.find(database);
    if (it != grants_.end() && it->second.id == id) grants_.erase(it);
  }
  halted.reset();  // a commit in progress keeps the locks until it ends
  LOG_INFO("{}: halt lock released; local clients can write again", database);
  return {};
}

void HaltGrants::expired(const std::string& database) {
  std::string id;
  {
    MutexLock lock(mutex_);
    const auto it = grants_.find(database);
    if (it == grants_.end()) return;
    id = it->second.id;
    LOG_WARN("{}: halt lock expired because {} did not renew it", database, it->second.node);
  }
  (void)end_halt(database, id);
}

void HaltGrants::end_all() {
  std::unique_ptr<storage::apply::IdleTimer> timer;
  std::map<std::string, Grant> ended;
  {
    MutexLock lock(mutex_);
    access_ = nullptr;
    timer.swap(timer_);
    ended.swap(grants_);
  }
  for (auto& [name, grant] : ended)
    if (grant.database != nullptr) grant.database->end();
}

}  // namespace sluice::server
