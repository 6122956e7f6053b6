#pragma once

#include <map>
#include <memory>
#include <string>
#include <thread>

#include "base/errors.h"
#include "base/fd.h"
#include "base/mutex.h"

namespace sluice::server {

/// Copies the standard output and error of child processes to those of this process, and remembers the end.
/// While it exists, it also carries this process's own standard error, which then drops messages instead of
/// blocking: a full log must not delay the killing of the application. Thread-safe.
class OutputRelay {
 public:
  static Result<std::unique_ptr<OutputRelay>> start();
  /// Copies what the children have written so far.
  ~OutputRelay();

  /// For SpawnOptions::descriptors.
  std::map<int, int> descriptors() const;
  /// The last two kilobytes since clear(), in UTF-8.
  std::string tail() const EXCLUDES(mutex_);
  void clear() EXCLUDES(mutex_);

 private:
  struct Pipe {
    UniqueFd reader;
    UniqueFd writer;
  };

  OutputRelay() = default;
  void copy_until_stopped();
  void copy(const Pipe& from, int to) EXCLUDES(mutex_);

  Pipe output_;
  Pipe errors_;
  Pipe own_errors_;
  UniqueFd standard_error_;  ///< this process's original one
  Pipe stop_;                ///< the destructor closes its writer
  mutable Mutex mutex_{"OutputRelay"};
  std::string tail_ GUARDED_BY(mutex_);
  std::thread thread_;
};

}  // namespace sluice::server
