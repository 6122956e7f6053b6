// Identifies the current boot. Unsynced writes from an earlier boot may have been lost.
#pragma once

#include <cstdint>

namespace sluice::storage {

/// A hash of the kernel's boot id, or a random per-process number if that is unavailable. Thread-safe.
std::uint64_t boot_number();
/// Overrides boot_number() to simulate a power failure. 0 restores the real value.
void set_boot_number_for_tests(std::uint64_t number);

}  // namespace sluice::storage
