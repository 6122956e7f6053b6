#pragma once

#include <memory>
#include <optional>
#include <string>

#include "backup/restore/partial_file.h"

namespace sluice::server {

/// The output of `sluice restore`. The database is assembled under a hidden name beside it, and gets its own
/// name only once it is verified.
class RestoredFile {
 public:
  /// Errc::exists if `path` or one of its side files exists and `force` is false. Errc::in_use if another
  /// process is restoring to `path`.
  static Result<std::unique_ptr<RestoredFile>> open(const std::string& path, const std::string& source_url,
                                                    bool force);
  /// Removes the hidden file, unless a later run can resume from it.
  ~RestoredFile();

  backup::PartialFile& partial() { return *partial_; }
  /// Gives the file its attributes and its name. Only root can set the owner.
  Result<void> publish(const std::optional<backup::Attributes>& attributes);

 private:
  RestoredFile(std::string path, bool force) : path_(std::move(path)), force_(force) {}

  const std::string path_;
  const bool force_;
  std::unique_ptr<FileSystem> directory_;
  UniqueFd locked_;
  std::optional<backup::PartialFile> partial_;
};

}  // namespace sluice::server
