// A system call on a mount's ordinary files. The workload, the model and the file client share only this.
#pragma once

#include <sys/types.h>

#include <cstddef>
#include <string>

namespace sluice::sim {

struct FileCall {
  enum class Kind {
    create,  ///< open(O_WRONLY | O_CREAT | O_EXCL)
    open,    ///< open(O_RDWR), and a read of the whole file
    mkdir,
    symlink,
    link,
    rename,
    unlink,
    rmdir,
    chmod,
    // The rest use `fd`.
    write,
    truncate,
    fsync,
    close_duplicate,  ///< close(dup(fd))
    close,
  };
  Kind kind{};
  std::string path{};
  std::string other{};  ///< the new name, or the target of a symbolic link
  mode_t mode = 0;
  int fd = -1;             ///< create and open set it
  std::size_t offset = 0;  ///< of a write, or the new size
  std::string data{};      ///< to write; open sets it

  bool has_two_names() const { return kind == Kind::link || kind == Kind::rename; }
};

}  // namespace sluice::sim
