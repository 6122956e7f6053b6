// The rules by which the mount routes a request that concerns the other nodes. The functions are pure: their
// callers gather the facts first, and act on the result afterwards.
#pragma once

#include "fuse/files/open_files.h"
#include "fuse/observer.h"
#include "storage/tree/content/file_table.h"

namespace sluice::fuse {

/// A request that changes a name, an owner or a mode, or that opens a file for writing.
struct ChangeFacts {
  TreeAccess access{};
  bool can_forward = false;    ///< replica.writes is `forward`
  bool is_forwarded = false;   ///< see LockArbiter::forwards()
  bool is_replicated = false;  ///< false for local files, and for what a transaction needs in order to end
  /// This node could make the change in its own tree, although the other nodes should have it too.
  bool would_stay_local = false;
  bool is_for_replica = false;  ///< the node itself makes the change, on a replica's behalf
};
enum class Destination {
  this_node,
  primary,
  next_primary,       ///< the request waits for the end of the role change
  refuse_read_only,   ///< EROFS
  refuse_to_replica,  ///< ENOTCONN, after which the replica asks the next primary
};
Destination decide_destination(const ChangeFacts& change);

/// A replica's CREATE, after the primary has answered it.
struct CreateFacts {
  int primary_error = 0;
  bool is_exclusive = false;   ///< O_EXCL
  bool may_be_sqlite = false;  ///< see may_be_sqlite_open()
  bool exists_here = false;
  bool has_rights = false;   ///< the client may read and write the existing file
  bool cannot_open = false;  ///< CreateStep::open is no option, or has failed
  bool is_database = false;  ///< according to the manifest
  unsigned attempts = 0;     ///< earlier ones, in which the file has not reached this node
};
enum class CreateStep {
  fail,  ///< with the primary's error
  open,
  look_up_again,  ///< ESTALE: the kernel opens it as an existing file, and checks the client's rights
  ask_again,      ///< another node has removed the file again, or it is still on its way
  create_here,    ///< an empty file, in which SQLite can wait for the database, or create it
};
CreateStep decide_creation(const CreateFacts& create);

/// The OPEN of an ordinary file that has writers or other handles.
struct OpenFacts {
  enum class Name { this_file, other_file, missing };
  Name name{};            ///< what the path leads to in the backing tree
  bool is_retry = false;  ///< the kernel repeats a request only once
  bool is_replica = false;
  bool writes = false;
  bool may_become_database = false;   ///< the file is empty, and the opener may be SQLite
  bool primary_takes_writes = false;  ///< of this file, through forwarding
};
enum class OpenStep { open, look_up_again, refuse_read_only };
OpenStep decide_open(const OpenFacts& open);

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
/// The table "Who may write" of docs/internals/files.md.
WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit);

}  // namespace sluice::fuse
