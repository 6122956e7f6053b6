// Tells this node's versions of an ordinary file from another node's (docs/internals/files.md). The bytes
// cannot tell, because two nodes can modify one version in the same way, as two counters do.
#pragma once

#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::storage {

/// The versions that a replica has sent to the primary, until its manifest lists the outcome. DATA/sent/ID
/// keeps them for the next worker. It is never synced, because no writer outlives a cold start.
///
/// Thread-safe, if the callers of note() and forget() hold the file's publication lock.
class SentVersions {
 public:
  enum class Fate : std::uint8_t {
    not_sent,
    sent,     ///< the primary may have taken it
    refused,  ///< the primary has not taken it
  };

  explicit SentVersions(Store& store) : fs_(store.fs()), directory_(store.data_dir() + "/sent") {}

  /// `not_sent` if the record cannot be read.
  Fate fate_of(const FileVersion& version) const;
  Result<void> note(const FileVersion& version, Fate fate) const;
  /// Drops the versions of the file `id`.
  void forget(std::uint64_t id) const;
  void forget_all() const;

 private:
  std::string path_of(std::uint64_t id) const;

  FileSystem& fs_;
  const std::string directory_;
};

/// True if `own` has a modification that a close must still confirm, and this node has no evidence that
/// `arriving` is its own version. `own` must then lose its names, whatever bytes `arriving` has.
bool is_rival(Store& store, const FileTable::View& own, const FileVersion& arriving);

}  // namespace sluice::storage
