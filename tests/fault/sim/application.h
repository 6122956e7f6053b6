// A client that writes to one database while its node runs. Each transaction combines three workloads: it
// appends the next numbered row to a list, increments a counter, and transfers money between two accounts.
#pragma once

#include <array>
#include <memory>
#include <string>

#include "tests/fault/powerloss/app_mount.h"
#include "tests/fault/sim/ledger.h"

namespace sluice::server {
class Node;
}

namespace sluice::sim {

/// A database name and the journal modes from which each connection chooses.
struct Database {
  const char* name;
  std::array<const char*, 3> journal_modes;
};
inline constexpr Database kDatabases[] = {{"wal.db", {"wal", "wal", "wal"}},
                                          {"journal.db", {"delete", "truncate", "persist"}}};

/// Checks that the database at `path` is the result of running the listed transactions once each, in the
/// order of the list. Returns a description of the difference, or "".
std::string audit(const std::string& path);

class Application {
 public:
  Application(Ledger& ledger, server::Node& node, std::size_t number, const std::string& mountpoint,
              const Database& database)
      : ledger_(ledger),
        node_(node),
        number_(number),
        path_(mountpoint + "/" + database.name),
        database_(database) {}

  /// Runs until `stopping` is set. `busy` counts the applications that are in a transaction.
  void run(const bool& stopping, int& busy);

 private:
  bool is_primary();
  bool connect();
  void read();
  void read_for_long();
  void write();
  void write_and_die();
  void write_halted();
  Transaction next();
  bool commit(Transaction& transaction);
  bool change(Transaction& transaction);
  bool ran(const std::string& sql);

  Ledger& ledger_;
  server::Node& node_;
  const std::size_t number_;
  const std::string path_;
  const Database& database_;
  std::unique_ptr<powerloss::Connection> connection_;
};

}  // namespace sluice::sim
