// The rules by which a node treats its own copy of an ordinary file (decision 0030). The functions are pure:
// their callers gather the facts first, and act on the result afterwards.
#pragma once

namespace sluice::storage {

/// A replica's regular file, when another version arrives for its name.
struct OccupyingFile {
  bool has_same_id = false;       ///< as the arriving version
  bool has_same_content = false;  ///< likewise
  bool is_ahead = false;          ///< a client here has written it after the arriving version
  bool has_unpublished_writes = false;
  bool is_empty = false;
  bool moves_on = false;  ///< the same update gives it another name
  /// A primary has had it, and a client has written the arriving version, which is therefore no damage.
  bool is_superseded = false;
  bool is_continued = false;   ///< the arriving version begins with its bytes
  bool may_change_id = false;  ///< it has one name and is not discarded, and no file has the arriving id
};
enum class Arrival {
  keep,              ///< only the owner and the mode arrive
  adopt_id,          ///< it is the same file, which a failover or a recovery has given another id
  replace,           ///< nothing is lost: the cluster has its bytes, or its writer will publish them
  save_and_replace,  ///< it may be the only good copy, or an unfinished write, so it goes to lost+found (I8)
};
Arrival decide_arrival(const OccupyingFile& own);

/// A replica's listed file, when an update removes its entry or gives that another type.
struct UnlistedFile {
  bool becomes_database = false;
  bool becomes_local = false;  ///< the entry is removed, and the name matches `--local`
  bool is_elsewhere = false;   ///< the name leads to another inode or to a database by now
  bool is_empty = false;
  bool is_confirmed = false;  ///< a primary has had this version
  bool has_other_names = false;
};
enum class Removal {
  forget,  ///< the name stays, but no longer as an ordinary file's
  remove,
  save,  ///< no other node is known to have it, so it goes to lost+found (I8)
};
Removal decide_removal(const UnlistedFile& own);

/// One name of an ordinary file, when a node starts and compares its backing tree with its manifest.
struct FileAtStart {
  enum class OnDisk {
    listed_version,
    other_version,  ///< with the listed content, but another id or time
    other_content,
    damaged,  ///< a power failure has cost it listed bytes
    unreadable,
    lost,     ///< missing, although this node has not removed it
    removed,  ///< or renamed, by this node
  };
  OnDisk on_disk{};
  bool is_listed = false;
  bool was_primary = false;
  bool resumes_replica = false;  ///< a hot restart, so a client may be writing the file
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
Adoption decide_adoption(const FileAtStart& file);

}  // namespace sluice::storage
