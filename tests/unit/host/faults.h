#pragma once

#include <filesystem>
#include <fstream>
#include <optional>

#include "base/errors.h"

namespace sluice::host {

/// Fails one of the calls that an operation makes to the world, or ends the operation there.
struct Faults {
  enum class Kind { error, kill };
  struct Killed {};

  Kind kind = Kind::error;
  int calls_left = -1;   ///< before the fault; negative for none
  std::string struck{};  ///< the call that it has hit

  Result<void> at(const std::string& call) {
    if (calls_left < 0 || calls_left-- != 0) return {};
    struck = call;
    if (kind == Kind::kill) throw Killed();
    return make_error(Errc::io, "a fault in " + call);
  }

  /// nullopt if `operation` was killed.
  template <class Operation>
  static std::optional<Result<void>> run(Operation operation) {
    try {
      return operation();
    } catch (const Killed&) {
      return std::nullopt;
    }
  }
};

inline void put(const std::string& path, const std::string& content) {
  std::filesystem::create_directories(std::filesystem::path(path).parent_path());
  std::ofstream(path) << content;
}

inline std::string content_of(const std::string& path) {
  std::ifstream file(path);
  return {std::istreambuf_iterator<char>(file), {}};
}

}  // namespace sluice::host
