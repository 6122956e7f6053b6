// Descriptors that the supervisor keeps open across a hot restart.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice {

/// Thread-safe. Names: up to 63 letters, digits, '-', '.' and '_'.
class DescriptorStore {
 public:
  virtual ~DescriptorStore() = default;
  /// True if the previous process stored a descriptor under `name` that has not been taken yet.
  virtual bool has(const std::string& name) const = 0;
  /// The names that start with `prefix` and for which has() is true.
  virtual std::vector<std::string> list(const std::string& /*prefix*/) const { return {}; }
  /// Returns that descriptor (close-on-exec) once, else an invalid one. The store keeps its duplicate.
  virtual UniqueFd take(const std::string& name) = 0;
  /// Stores a duplicate for the next process, replacing any descriptor of the same name.
  virtual Result<void> keep(const std::string& name, int fd) = 0;
  /// Closes the stored duplicate.
  virtual void drop(const std::string& name) = 0;
};

}  // namespace sluice
