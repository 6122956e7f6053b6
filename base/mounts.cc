#include "base/mounts.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mount.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <charconv>
#include <fstream>
#include <sstream>

namespace sluice {
namespace {

/// mountinfo writes spaces, tabs, line ends and backslashes as three octal digits.
std::string unescape(const std::string& text) {
  std::string out;
  for (std::size_t i = 0; i < text.size(); ++i) {
    unsigned code = 0;
    if (text[i] == '\\' && i + 3 < text.size() &&
        std::from_chars(text.data() + i + 1, text.data() + i + 4, code, 8).ptr == text.data() + i + 4) {
      out += static_cast<char>(code);
      i += 3;
    } else {
      out += text[i];
    }
  }
  return out;
}

Result<UniqueFd> open_fusectl_file(dev_t device, const char* name, int access) {
  const std::string file = fmt::format("{}/{}", minor(device), name);
  UniqueFd found(::open(("/sys/fs/fuse/connections/" + file).c_str(), access | O_CLOEXEC));
  if (found) return found;
  // Containers often do not mount fusectl. Use a detached instance, which disappears with its descriptor.
  const UniqueFd context(::fsopen("fusectl", FSOPEN_CLOEXEC));
  if (!context || ::fsconfig(context.get(), FSCONFIG_CMD_CREATE, nullptr, nullptr, 0) != 0)
    return errno_error("open fusectl", errno);
  const UniqueFd control(::fsmount(context.get(), FSMOUNT_CLOEXEC, 0));
  if (!control) return errno_error("mount fusectl", errno);
  found = UniqueFd(::openat(control.get(), file.c_str(), access | O_CLOEXEC));
  if (!found) return errno_error("open fusectl's " + file, errno);
  return found;
}

/// The kernel escapes only spaces, tabs and line feeds, but a stream also splits at these.
std::string escape_other_spaces(const std::string& line) {
  std::string escaped;
  for (const char c : line)
    escaped += c == '\v' ? "\\013" : c == '\f' ? "\\014" : c == '\r' ? "\\015" : std::string(1, c);
  return escaped;
}

}  // namespace

std::vector<MountEntry> list_mounts(const std::string& process) {
  std::ifstream in("/proc/" + process + "/mountinfo");
  std::vector<MountEntry> mounts;
  for (std::string line; std::getline(in, line);) {
    // "36 35 98:0 /root /mount/point options - type source options"
    std::istringstream fields(escape_other_spaces(line));
    std::string skipped, path, options, type, source;
    unsigned major_number = 0, minor_number = 0;
    char colon = 0;
    fields >> skipped >> skipped >> major_number >> colon >> minor_number >> skipped >> path >> options;
    while (fields && skipped != "-") fields >> skipped;
    if (fields >> type >> source)
      mounts.push_back({unescape(path), type, unescape(source), makedev(major_number, minor_number),
                        options.starts_with("ro")});
  }
  return mounts;
}

MountEntry mounted_at(const std::string& path) {
  MountEntry top;
  for (MountEntry& mount : list_mounts())
    if (mount.path == path) top = std::move(mount);
  return top;
}

Result<UniqueFd> open_fuse_abort_file(dev_t device) {
  return open_fusectl_file(device, "abort", O_WRONLY);
}

Result<bool> has_fuse_requests(dev_t device) {
  TRY_ASSIGN(const UniqueFd file, open_fusectl_file(device, "waiting", O_RDONLY));
  char first_digit = 0;
  if (::read(file.get(), &first_digit, 1) != 1) return errno_error("read the number of FUSE requests", errno);
  return first_digit != '0';
}

}  // namespace sluice
