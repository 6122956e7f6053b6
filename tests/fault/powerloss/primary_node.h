// The store and capture of a primary, without a mount, a network or background threads.
#pragma once

#include <memory>
#include <string>

#include "fuse/capture/capture.h"
#include "storage/store.h"
#include "tests/fault/powerloss/world.h"

namespace sluice::powerloss {

class ShipObserver {
 public:
  virtual ~ShipObserver() = default;
  /// Change sets up to `pos` may have been sent to replicas. `count` is the user_version at `pos`.
  virtual void shipped(const std::string& database, Pos pos, std::int64_t count) = 0;
};

class PrimaryNode final : public storage::DatabaseObserver {
 public:
  /// Serves DATA/fs at `prefix` (app_mount.h). With `has_quorum`, synced commits leave the node before they
  /// are published, and before their WAL frames are synced (I2).
  PrimaryNode(std::string data, std::string prefix, ShipObserver* observer, bool has_quorum = false);
  ~PrimaryNode() override;
  /// Returns an error message, or "" on success.
  std::string start();
  /// Shuts down cleanly.
  void stop();

  void drain() { pool_->drain(); }
  void capture(const std::string& database);
  void maintain(const std::string& database, bool checkpoint);
  std::string fault(const std::string& database);
  /// Why start() would have withheld the database, or "". It has adopted the files instead.
  std::string withheld(const std::string& database) { return withheld_[database]; }
  Pos position(const std::string& database);
  /// Returns Pos{} if the log has no position for `txid`.
  Pos position_at(const std::string& database, Txid txid);
  /// True if a log reset or retention has removed the records up to and including `txid`.
  bool started_over_after(const std::string& database, Txid txid);
  /// Checks that the fully checkpointed database file matches the position and the page checksums (I3).
  /// Returns a description of the mismatch, or "".
  std::string check_content(const std::string& database);

  /// For a database that SQLite reports as corrupt, checks that a snapshot matches the position's checksum.
  std::string check_pages(const std::string& database);

  void on_appended(storage::Database&) override {}
  void on_durable(storage::Database& database) override;

 private:
  class Access;

  const std::string data_;
  const std::string prefix_;
  const bool has_quorum_;
  ShipObserver* const observer_;
  std::map<std::string, std::pair<Txid, std::int64_t>> shipped_;  ///< TXID and last user_version
  std::map<std::string, std::string> withheld_;
  std::unique_ptr<SteppedPool> pool_;
  std::unique_ptr<storage::Store> store_;
  std::unique_ptr<fuse::Capture> capture_;
  std::unique_ptr<Access> access_;
};

/// Sets the simulated boot number of the machine.
void storage_boot(std::uint64_t number);
void make_directory(const std::string& path);
bool exists(const std::string& path);

}  // namespace sluice::powerloss
