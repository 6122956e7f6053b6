// `sluice restore` and `sluice undo`: finds the wanted state in a backup, and writes it to files or in place.
#pragma once

#include "host/restore/backup_source.h"
#include "host/restore/in_place.h"

namespace sluice::host {

struct RestoreArguments : NodeArguments {
  enum class Mode { copy, in_place, undo };

  Mode mode = Mode::copy;
  std::string source;
  std::string key_file;
  std::string output;
  std::string timestamp;  ///< in RFC 3339
  std::string txid;
  std::string point;  ///< a name; for an undo, a time if no point has that name
  std::string name;
  std::size_t parallelism = 8;
  bool force = false;
  bool all = false;
  Writers writers = Writers::stopped;
  bool is_dry_run = false;
  bool if_db_not_exists = false;
  bool if_replica_exists = false;
  bool is_confirmed = false;  ///< by --yes
  bool only_counts = false;
  InPlaceOptions::AroundStop around_stop{};  ///< see InPlaceOptions
};

/// A decimal number, or 16 hexadecimal digits.
std::optional<std::uint64_t> parse_backup_txid(const std::string& text);

/// `origin` is the result of find_backup_source(). Returns false if some databases or files of a copy have
/// failed, which it has reported. Call it before any other thread exists.
Result<bool> restore(RestoreArguments arguments, BackupSource origin);

}  // namespace sluice::host
