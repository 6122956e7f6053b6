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
  backup::ObjectStore& operator*() const { return *store_; }

 private:
  InterruptibleStore() = default;
  std::unique_ptr<backup::ObjectStore> store_;
  std::atomic<bool> closing_{false};
  std::thread watcher_;
};

/// Adds --backup-key-file to a command that reads a backup.
void add_key_option(CLI::App* command, std::string& key_file);

/// Returns the mistake in a --timestamp, or an empty string.
std::string check_timestamp(const std::string& text);

/// The databases in `store`. If its root is one database's backup, the only name is empty. Errc::not_found if
/// there are none; see also backup::refuse_unknown_objects().
Result<std::vector<std::string>> archives_in(backup::ObjectStore& store);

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
