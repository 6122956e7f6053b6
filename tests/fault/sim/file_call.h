// A system call on a mount, or a whole connection of SQLite. The workload, the model and the mount share only
// this.
#pragma once

#include <sys/types.h>

#include <cstddef>
#include <string>

namespace sluice::sim {

/// In the model, a database is a file whose content begins like this. The rest tells its commits apart.
inline constexpr const char* kDatabaseContent = "#database";

struct FileCall {
  enum class Kind {
    create,   ///< open(O_WRONLY | O_CREAT | O_EXCL)
    open,     ///< open(O_RDWR), and a read of the whole file
    replace,  ///< open(O_WRONLY | O_TRUNC)
    mkdir,
    symlink,
    link,
    rename,
    unlink,
    rmdir,
    chmod,
    create_database,  ///< with one commit, which stores `data`
    commit,
    query,  ///< sets `data`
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
  int fd = -1;               ///< the calls that open a file set it
  ino_t inode = 0;           ///< likewise
  bool is_database = false;  ///< what `path` names
  bool uses_wal = false;     ///< for create_database
  std::size_t offset = 0;    ///< of a write, or the new size
  std::string data{};        ///< to write; open sets it

  bool opens() const { return kind == Kind::create || kind == Kind::open || kind == Kind::replace; }
  bool commits() const { return kind == Kind::create_database || kind == Kind::commit; }
  bool has_two_names() const { return kind == Kind::link || kind == Kind::rename; }
};

}  // namespace sluice::sim
