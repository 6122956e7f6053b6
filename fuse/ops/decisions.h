// The table "Who may write" of docs/internals/files.md, as a pure function.
#pragma once

#include "fuse/files/open_files.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse {

/// `appends`: the write has O_APPEND.
storage::Edit decide_edit(Origin origin, bool appends);

/// How this node can publish an ordinary file.
enum class Writer {
  primary,
  replica,  ///< through write forwarding
  none,     ///< it does not forward writes, or the file exists only on this replica
};
enum class WriteStep {
  write,
  refuse_read_only,     ///< EROFS
  refuse_modification,  ///< EROFS, and the log and the status name the file
  refuse_outdated,      ///< ESTALE, likewise
};
WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit);

}  // namespace sluice::fuse
