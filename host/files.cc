#include "host/files.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <boost/algorithm/string/replace.hpp>
#include <csignal>
#include <iostream>

#include "base/command_text.h"
#include "base/os.h"
#include "base/utf8.h"
#include "process/exit_code.h"

namespace sluice::host {

Result<void> write_new_file(const std::string& path, bool force,
                            const std::function<Result<void>(int fd)>& write) {
  struct stat old{};
  const bool exists = ::stat(path.c_str(), &old) == 0;
  if (exists && !S_ISREG(old.st_mode))
    return make_error(Errc::invalid_argument, path + " is not a regular file; choose another output path");
  if (exists && !force) return make_error(Errc::exists, path + " exists; overwrite it with --force");
  std::string temporary = path + ".XXXXXX";
  const UniqueFd file(::mkostemp(temporary.data(), O_CLOEXEC));
  if (!file) return errno_error("create " + temporary, errno);
  const auto finish = [&]() -> Result<void> {
    TRY(write(file.get()));
    if (::fsync(file.get()) != 0) return errno_error("write " + temporary, errno);
    TRY(real_file_system().rename(temporary, path));
    return real_file_system().sync_directory(parent_directory(path));
  };
  const Result<void> result = finish();
  if (result.has_error()) ::unlink(temporary.c_str());
  return result;
}

Result<void> write_text_file(const std::string& path, std::string_view text, mode_t mode) {
  return write_new_file(path, true, [&](int fd) -> Result<void> {
    if (::fchmod(fd, mode) != 0) return errno_error("chmod " + path, errno);
    return write_full(fd, 0, as_bytes(text), path);
  });
}

bool is_in_sluice_mount(std::string directory) {
  for (struct statfs mount{}; directory != "/" && ::statfs(directory.c_str(), &mount) == 0;
       directory = parent_directory(directory))
    if (mount.f_type == FUSE_SUPER_MAGIC && ::access((directory + "/.lag").c_str(), F_OK) == 0) return true;
  return false;
}

Result<void> make_private_directory(const std::string& path) {
  if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) return errno_error("create " + path, errno);
  return real_file_system().sync_directory(parent_directory(path));
}

std::optional<bool> ask_user(const std::string& question) {
  if (::isatty(STDIN_FILENO) == 0) return std::nullopt;
  print_line(question + " Type yes or no.");
  // A command that has opened a backup blocks its signals. Nothing changes before the answer, so Ctrl-C
  // may simply end it.
  sigset_t none{};
  sigset_t blocked{};
  ::sigemptyset(&none);
  ::pthread_sigmask(SIG_SETMASK, &none, &blocked);
  std::string answer;
  const bool is_yes = std::getline(std::cin, answer) && answer == "yes";
  ::pthread_sigmask(SIG_SETMASK, &blocked, nullptr);
  return is_yes;
}

// systemd unescapes each kind of setting in another way, so these characters are refused and not escaped.
Result<void> check_path_fits_unit(const std::string& path) {
  const std::string line = boost::replace_all_copy(path, "\t", " ");
  if (path.starts_with('/') && printable(line) == line && !line.ends_with(' ') &&
      path.find_first_of("\"\\%$") == std::string::npos)
    return {};
  return make_error(Errc::invalid_argument,
                    shell_word(path) +
                        " cannot be used in a systemd unit; choose an absolute path in UTF-8 without "
                        "double quotes, backslashes, %, $, control characters and a space at its end");
}

}  // namespace sluice::host
