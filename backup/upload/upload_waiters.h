#pragma once

#include <string>

#include "storage/tree/manifest/manifest.h"
#include "storage/types/ids.h"

namespace sluice::backup {

/// The commits or responses that wait for one store, with `sync: backup` (decision 0036). Thread-safe. No
/// call blocks, and each may come with locks held.
class UploadWaiters {
 public:
  virtual ~UploadWaiters() = default;
  /// True if the changes of `database` have to be uploaded at once. A commit may become visible only after
  /// its upload, so the backup also takes tentative change sets.
  virtual bool awaits(const std::string& database) const = 0;

  /// A restore gives `database` at `txid` of its change log, or later. An excluded database has every TXID.
  virtual void uploaded(const std::string& database, Txid txid) = 0;
  /// A restore gives the ordinary files, directories and links of the manifest up to `end`.
  virtual void uploaded_manifest(storage::Manifest::Cursor end) = 0;
  /// The first attempt to upload this many bytes begins, of `database`, or of files if that is empty.
  virtual void uploading(const std::string& database, std::uint64_t bytes) = 0;
};

}  // namespace sluice::backup
