// Makes a replica's tree equal to one state of a backup, for a follower, a candidate and a returning disk.
// The callers decide what the node takes. The order of the steps, and who may read what meanwhile, are here.
#pragma once

#include <map>
#include <optional>
#include <string>

#include "backup/archive/tree.h"
#include "backup/restore/restore_plan.h"
#include "storage/replica/replica.h"

namespace sluice::backup {

/// What a replica lacks of one database.
struct DatabaseChange {
  DatabaseState end{};  ///< of the replica's log afterwards; `commit` is 0 for a deletion
  Txid version{};       ///< the backup's TXID of that content
  /// The backup's TXID of an earlier or the same content that the replica has. With 0, all pages are read.
  Txid base{};
  std::optional<RestorePlan> plan{};   ///< from `base`, if it is known
  std::optional<Attributes> rights{};  ///< nullopt keeps the listed ones
  /// If set, the local commits that it lacks go to lost+found (I8).
  std::optional<storage::History> history{};

  bool is_deletion() const { return end.commit == 0; }
  /// True if the database in the state `own` ends here. It may have been renamed.
  bool removes(const DatabaseState& own) const {
    return own.commit != 0 && (is_deletion() || end.identity != own.identity);
  }
};

struct Difference {
  enum class Files {
    kept,         ///< the replica takes only the directories that a new database needs
    unconfirmed,  ///< it takes the tree's, which its cluster may never have had
    confirmed,    ///< it takes the tree's, and never saves them in lost+found
  };
  std::map<std::string, DatabaseChange> databases{};
  /// Databases that may be behind, and for which no change is known. Each has its new identity, or 0.
  std::map<std::string, DatabaseId> stuck{};
  Files files = Files::kept;
  storage::ManifestVersion version{};  ///< of the manifest, once it has the tree's files
};

/// The caller's part. before_database() and record_outcome() run on several threads.
class InstallRules {
 public:
  virtual ~InstallRules() = default;
  /// Other paths count as absent from the backup's state.
  virtual bool is_wanted(const std::string& /*path*/, storage::EntryType /*type*/) const { return true; }
  /// These two run between a download and its installation. An error prevents the installation.
  virtual Result<void> before_files(const storage::ManifestEntries& /*changes*/) { return {}; }
  virtual Result<void> before_database(const DatabaseState& /*end*/) { return {}; }
  /// The empty name stands for the download of the files. An error ends all work.
  virtual Result<void> record_outcome(const std::string& name, const Result<void>& outcome) = 0;
};

/// The references outlive the calls below, which block on the disk and the store.
struct Installation {
  storage::Store& local;
  storage::Replica& replica;
  ObjectStore& remote;
  InstallRules& rules;
};

/// Installs `difference`, whose files and directories are in `tree`. Each database changes in one
/// transaction, but one after the other. A call that is interrupted can be repeated.
/// - The files come before the databases (I18), except those in whose way a database is.
/// - A renamed database leaves its old name only after it has the new one (I17), unless it is in its own way.
/// - Only its owner can open a database that gets more readers, until its content has arrived (I13).
Result<void> make_equal(const Installation& installation, const Tree& tree, Difference difference);

/// The part of make_equal() that installs the pages of one database, which must be listed.
Result<void> install_pages(const Installation& installation, const std::string& name,
                           const DatabaseChange& change);

}  // namespace sluice::backup
