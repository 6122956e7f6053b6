#pragma once

#include <sys/stat.h>
#include <unistd.h>

namespace sluice::storage {

/// Returns the mode that the backing file `file` gets for the wanted `mode`. A node without root owns all
/// backing files, and must stay able to read, recover and replace them. A regular file gets no set-ID bits,
/// because nothing would clear them at a write (decision 0045).
inline mode_t with_own_access(mode_t mode, const struct stat& file) {
  if (S_ISREG(file.st_mode)) mode &= ~static_cast<mode_t>(S_ISUID | S_ISGID);
  return ::geteuid() == 0 ? mode : mode | (S_ISDIR(file.st_mode) ? 0700u : 0600u);
}

}  // namespace sluice::storage
