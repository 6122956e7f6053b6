// The tables of docs/internals/files.md, as pure functions.
#pragma once

#include "storage/tree/content/file_table.h"

namespace sluice::storage {

// ---- A close, an fsync, a commit or the timer publishes a file ----

enum class PublicationStep {
  nothing,       ///< no write has to be published on this occasion
  take_version,  ///< and make it the file's next version
  drop_writes,   ///< they count as made before the file's removal or replacement, and the close succeeds
  discard,       ///< the writes have modified a version that another node has replaced
  fail,          ///< the file was discarded earlier
};
/// `is_open`: no close or fsync has asked for the publication.
PublicationStep decide_publication(const FileTable::View& file, bool is_open);

// ---- A manifest update reaches a replica, which has a regular file under a changed name ----

/// What would be lost with that file.
enum class OwnCopy {
  empty,
  lives_on,     ///< the inode keeps another name, or its writer will publish it
  confirmed,    ///< a primary has had its version
  unconfirmed,  ///< it may be the only copy of its bytes
};

/// How the arriving version relates to that file.
enum class Arriving {
  same_under_new_id,  ///< a failover or a recovery has given the file another id
  contains_it,        ///< it is equal, or begins with the file's bytes
  written,            ///< a client has written other content
  found,              ///< a node has found other content on its disk, which may be damage
};
enum class Arrival {
  adopt_id,
  replace,
  save_and_replace,  ///< the file goes to lost+found (I8)
};
Arrival decide_arrival(OwnCopy own, Arriving arriving);

/// What the name is after an update that does not list it as an ordinary file any more.
enum class Successor {
  database,
  local_file,  ///< the entry is removed, and the name matches `--local`
  other,       ///< nothing, a directory or a symbolic link
};
enum class Removal {
  keep,    ///< until its database arrives, so that a failover in between leaves one of the two
  forget,  ///< the name stays, but no longer as an ordinary file's
  remove,
  save,  ///< the file goes to lost+found (I8)
};
Removal decide_removal(OwnCopy own, Successor successor);

// ---- A node starts, and compares its backing tree with its manifest ----

/// What one name has on the disk.
enum class OnDisk {
  listed_version,
  other_version,  ///< the listed content, but with another id or time
  other_content,
  unlisted_file,
  damaged,  ///< a power failure has cost it listed bytes
  unreadable,
  lost,     ///< missing, although this node has not removed it
  removed,  ///< or renamed, by this node
};
/// What the previous process was.
enum class FormerRole {
  primary,
  replica,
  resumed_replica,  ///< before a hot restart, so its clients may still be writing
};
enum class Adoption {
  keep_entry,
  ask_clients,       ///< the entry waits for add_unused_files_to_manifest()
  list_as_received,  ///< replication had placed it just before the hot restart
  list_unconfirmed,  ///< it goes to lost+found if the primary has another version
  list_as_lacking,   ///< the entry stays without content, so that the other nodes keep their copies
  unlist,
  record_later,  ///< a primary's first scan publishes the removal as a change
};
Adoption decide_adoption(OnDisk on_disk, FormerRole role);

}  // namespace sluice::storage
