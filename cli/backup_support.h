// Shared code of `sluice restore`, `sluice backup` and `sluice branch`.
#pragma once

#include <atomic>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "backup/restore/replay.h"
#include "backup/store/location.h"
#include "cli/client_support.h"

namespace CLI {
class Option;
}

namespace sluice::cli {

/// For backup::open_store(); about six seconds of backoff.
inline constexpr int kCommandAttempts = 7;

/// The part of a backup that a command reads.
struct BackupSource {
  backup::Location root;  ///< the URL that the user has given, or else the node's backup
  std::string key_file{};
  std::optional<std::string> path{};  ///< below the node's backup; nullopt if the user has given a URL
  std::string point{};                ///< the name of a named point of version 0.2, if one is wanted

  backup::Location location() const;
};

/// `source` is a URL. Otherwise it is empty or a path in the mount of a node on this machine, whose backup,
/// key and credentials then apply. An absolute path also sets `node.instance`. Call it before any other
/// thread exists.
Result<BackupSource> find_backup_source(NodeArguments& node, const std::string& source,
                                        const std::string& key_file);

/// A store that a command has opened. SIGINT, SIGTERM and SIGHUP cancel its requests, so that the command can
/// clean up. Create it before any other thread.
class InterruptibleStore {
 public:
  static Result<std::unique_ptr<InterruptibleStore>> open(const BackupSource& source);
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

/// Replaces a time such as "10 minutes ago" by its RFC 3339 form. Returns the mistake in `text`, or an empty
/// string.
std::string normalize_timestamp(std::string& text);
/// Adds --timestamp, whose value is then an RFC 3339 time.
CLI::Option* add_timestamp_option(CLI::App* command, std::string& timestamp, const std::string& help);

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

/// "sluice undo ", with the user's --instance.
inline std::string undo_command(const NodeArguments& a) {
  return a.instance.empty() ? "sluice undo " : "sluice undo --instance " + a.instance + " ";
}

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
/// Errc::io with the first failure among `outcomes`.
Result<void> check_outcomes(const std::vector<BackupOutcome>& outcomes);
/// Sends POST /v1/backup/`action`. `name` is empty for all databases. `point` is the name of a named point.
Result<std::vector<BackupOutcome>> post_backup_action(const ApiClient& client, const std::string& action,
                                                      const std::string& name, bool pin = false,
                                                      const std::string& point = "");

}  // namespace sluice::cli
