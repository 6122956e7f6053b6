#pragma once

#include <map>
#include <string>
#include <string_view>

#include "base/mutex.h"

namespace sluice::storage {

/// I14: the databases whose content on this node is not in their change log, each with the reason. The
/// status, the metrics and the position files read this list. It is not stored: capture finds the causes
/// again when it starts. Thread-safe.
class Unreplicated {
 public:
  /// Each cause is reported and cleared independently. reason() returns the first one that applies.
  enum class Cause {
    no_log,           ///< the change log cannot be created
    format,           ///< the file cannot be divided into pages, so capture skips it
    incomplete,       ///< the pages are replicated, but part of the database is not in them
    no_commit_point,  ///< the file has writes, and capture cannot tell whether they are committed
    truncated,        ///< the files lack pages that they claim; replicas have the same defect
  };

  /// `reason` gives the cause and the remedy, without the database's name. Logs it if it is new.
  void report(std::string_view name, Cause cause, std::string reason) EXCLUDES(mutex_);
  void clear(std::string_view name, Cause cause) EXCLUDES(mutex_);
  /// Drops all reports of a database whose file is gone.
  void forget(std::string_view name) EXCLUDES(mutex_);
  /// Call when the node stops being the primary.
  void forget_all() EXCLUDES(mutex_);

  bool has(std::string_view name, Cause cause) const EXCLUDES(mutex_);
  /// True if the database has a report and its position does not describe its content.
  bool differs_from_log(std::string_view name) const EXCLUDES(mutex_);
  /// Returns an empty string if the database has no report.
  std::string reason(std::string_view name) const EXCLUDES(mutex_);
  /// Maps each reported database to its reason().
  std::map<std::string, std::string> list() const EXCLUDES(mutex_);

 private:
  mutable Mutex mutex_{"Unreplicated"};
  std::map<std::string, std::map<Cause, std::string>, std::less<>> reports_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
