// Reads and writes files whose paths the operator has chosen. The functions block.
#pragma once

#include <sys/types.h>

#include <functional>
#include <optional>
#include <string>

#include "base/errors.h"
#include "base/input_file.h"

namespace sluice::host {

/// Creates `path` atomically: `write` fills a temporary file, which is then synced and renamed. Returns
/// Errc::exists if `path` exists and `force` is false.
Result<void> write_new_file(const std::string& path, bool force,
                            const std::function<Result<void>(int fd)>& write);

/// Creates or replaces `path` atomically.
Result<void> write_text_file(const std::string& path, std::string_view text, mode_t mode);
/// True if `directory`, a canonical path, is in a FUSE mount whose root has Sluice's status file.
bool is_in_sluice_mount(std::string directory);

/// Creates a directory with mode 0700, unless it exists.
Result<void> make_private_directory(const std::string& path);

/// Returns true if the user answers `question` with yes; nullopt without a terminal.
std::optional<bool> ask_user(const std::string& question);
/// Errc::invalid_argument unless a unit file can have `path` as it is, alone or in double quotes.
Result<void> check_path_fits_unit(const std::string& path);

}  // namespace sluice::host
