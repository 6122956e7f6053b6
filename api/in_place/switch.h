#pragma once

#include "api/in_place/stored_plan.h"

namespace sluice {

/// The node whose mount gets the wanted state. The functions block.
class SwitchTarget {
 public:
  virtual ~SwitchTarget() = default;
  virtual Result<NodeContents> contents() = 0;
  /// Fails unless the staged `pages` give the database `name` this checksum.
  virtual Result<void> check_pages(const std::string& name, const std::string& pages, Checksum checksum) = 0;
  /// The point of no return. It is called once, after all checks.
  virtual Result<void> begin_changes() = 0;
  /// These two replace a database in one transaction. They return its position, whose checksum differs from
  /// the wanted one.
  virtual Result<Pos> import(const Change& change, const std::string& file, bool force) = 0;
  virtual Result<Pos> commit_pages(const std::string& name, const std::string& pages, Checksum checksum) = 0;
  virtual bool is_stopping() const = 0;
};

/// Makes the mount equal to `plan`, with the content in the staging directory. It needs no backup, and
/// continues an interrupted call.
Result<void> switch_to(StoredPlan plan, const std::string& mountpoint, const std::string& data_dir,
                       SwitchTarget& target);

}  // namespace sluice
