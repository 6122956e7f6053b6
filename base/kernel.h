#pragma once

#include <string>

namespace sluice {

/// The release from uname(2), such as "6.9.0-arch1".
std::string kernel_release();
/// Compares the start of kernel_release(). Features that a vendor has backported are not detected.
bool kernel_is_at_least(unsigned major, unsigned minor);

}  // namespace sluice
