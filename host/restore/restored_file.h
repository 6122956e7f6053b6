#pragma once

#include <memory>
#include <optional>
#include <string>

#include "backup/restore/partial_file.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::host {

/// The output of `sluice restore`. The database is assembled under a hidden name beside it, and gets its own
/// name only once it is verified.
class RestoredFile {
 public:
  struct Options {
    std::string directory;  ///< chosen by the operator
    std::string name;  ///< below `directory`. It may come from a user, so no link in it is followed (I12)
    std::string source_url;
    bool force = false;
  };
  /// Creates the missing directories of the name, with their attributes in `tree`. Errc::exists if the file
  /// or one of its side files exists and `force` is false. Errc::in_use if another process is restoring it.
  static Result<std::unique_ptr<RestoredFile>> open(const Options& options,
                                                    const storage::ManifestEntries& tree);
  /// Returns the canonical path of an output directory. Errc::invalid_argument if it is in a Sluice mount.
  static Result<std::string> check_directory(const std::string& directory);
  /// Removes the hidden file, unless a later run can resume from it.
  ~RestoredFile();

  backup::PartialFile& partial() { return *partial_; }
  /// Gives the file its attributes and its name. Only root can set the owner.
  Result<void> publish(const std::optional<backup::Attributes>& attributes, std::int64_t modified_ns);

 private:
  RestoredFile() = default;
  Result<void> make_directories(const std::string& root, const std::string& name,
                                const storage::ManifestEntries& tree) const;
  Result<void> check_output() const;
  Result<void> lock(const std::string& hidden);

  std::unique_ptr<FileSystem> files_;
  std::string path_;
  bool force_ = false;
  UniqueFd locked_;
  std::optional<backup::PartialFile> partial_;
};

}  // namespace sluice::host
