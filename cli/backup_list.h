// `sluice backup list`.
#pragma once

#include "host/restore/backup_source.h"

namespace sluice::cli {

struct ListOptions {
  bool shows_every_point = false;
  bool as_json = false;
};

/// Prints what can be restored. Returns false if a latest state is damaged, which it has reported.
Result<bool> list_backup(const host::BackupSource& source, const ListOptions& options);

}  // namespace sluice::cli
