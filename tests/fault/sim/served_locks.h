// Serves the applications' locks with `replica.writes: forward`. It replaces fuse::LockOps, and runs each
// request on the application's thread.
#pragma once

#include "fuse/files/lock_table.h"
#include "fuse/observer_switch.h"
#include "tests/fault/powerloss/app_mount.h"

namespace sluice::sim {

class ServedLocks final : public powerloss::LockServer {
 public:
  explicit ServedLocks(fuse::ObserverSwitch& observers) : observers_(observers) {}

  int set(const powerloss::AppFile& file, const struct flock& wanted) override;
  int test(const powerloss::AppFile& file, struct flock& lock) override;
  void release(const powerloss::AppFile& file) override;

 private:
  int try_set(const powerloss::AppFile& file, const struct flock& wanted);
  void end_transaction(const fuse::LockTable::Transaction& transaction);
  void end_transaction_later(const fuse::LockTable::Transaction& transaction);

  fuse::ObserverSwitch& observers_;
  fuse::LockTable table_;
};

}  // namespace sluice::sim
