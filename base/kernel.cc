#include "base/kernel.h"

#include <sys/utsname.h>

#include <sstream>

namespace sluice {

std::string kernel_release() {
  utsname names{};
  return ::uname(&names) == 0 ? names.release : "";
}

bool kernel_is_at_least(unsigned major, unsigned minor) {
  std::istringstream release(kernel_release());
  std::pair<unsigned, unsigned> found;
  char dot = 0;
  return release >> found.first >> dot >> found.second && found >= std::pair(major, minor);
}

}  // namespace sluice
