// Shared code of `sluice restore`, `sluice backup` and `sluice branch`.
#pragma once

#include <atomic>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "backup/restore/replay.h"
#include "server/cli/client_support.h"

namespace sluice::server {

/// A store that a command has opened. SIGINT, SIGTERM and SIGHUP cancel its requests, so that the command can
/// clean up. Create it before any other thread.
class InterruptibleStore {
 public:
  static Result<std::unique_ptr<InterruptibleStore>> open(const std::string& url,
                                                          const std::string& key_file);
  ~InterruptibleStore();
  backup::ObjectStore& operator*() const { return *stores_.front().store; }

  /// The whole backup that the URL points into.
  struct Root {
    std::shared_ptr<backup::ObjectStore> store;
    std::string path;  ///< of the URL's database, file or directory; empty if the URL is the root
    backup::Inventory inventory{};
    bool has_own_objects = false;
  };
  /// Looks for Sluice's own objects at the URL, and then above it. Returns the URL's own store if there are
  /// none, as in a backup of Litestream, or if the credentials do not reach that far.
  Result<Root> find_root() const;

 private:
  InterruptibleStore() = default;
  std::vector<Root> stores_;  ///< the URL, and each prefix of it, the longest first
  std::atomic<bool> closing_{false};
  std::thread watcher_;
};

/// Adds --backup-key-file to a command that reads a backup.
void add_key_option(CLI::App* command, std::string& key_file);

/// Returns the mistake in a --timestamp, or an empty string.
std::string check_timestamp(const std::string& text);

/// Call for a whole backup that Sluice has written. A copy that was made with a shell's `*` lacks the hidden
/// directories.
void warn_of_incomplete_copy(const InterruptibleStore::Root& root);

/// The databases in the inventory of `root`, by names that are relative to its path. If that path is a
/// database, its name is empty.
backup::Inventory databases_below(const InterruptibleStore::Root& root);

/// The databases that `store` has or, by `inventory`, ought to have. If its root is one database's backup,
/// the only name is empty. Errc::not_found if there are none; see also backup::refuse_unknown_objects().
Result<std::vector<std::string>> archives_in(backup::ObjectStore& store, const backup::Inventory& inventory);

/// Replays with a ProgressBar, and prints the damage that the replay has bypassed.
Result<backup::Replayed> replay_with_progress(const backup::Archive& archive, backup::ReplayOptions options,
                                              backup::PageConsumer& consumer);

/// A client of the primary of the cluster that the node in `arguments` belongs to.
Result<ApiClient> primary_client(const NodeArguments& arguments);

struct BackupOutcome {
  std::string url;
  std::string name;
  std::string timestamp;  ///< of the latest restore point
  bool is_deleted = false;
  bool is_excluded = false;  ///< by --backup-exclude; only the name is set then
  std::string error;         ///< empty on success
};
/// Sends POST /v1/backup/`action`. `name` is empty for all databases.
Result<std::vector<BackupOutcome>> post_backup_action(const ApiClient& client, const std::string& action,
                                                      const std::string& name, bool pin = false);

}  // namespace sluice::server
