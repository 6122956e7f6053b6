// Maps the shared memory described in layout.h.
#pragma once

#include <memory>
#include <span>
#include <string_view>

#include "base/errors.h"
#include "base/fd.h"
#include "fuse/restart/layout.h"

namespace sluice::fuse::restart {

/// The mapping has its maximum size, but only the records in use so far occupy memory.
class State {
 public:
  /// Creates the state of a new connection.
  static Result<std::unique_ptr<State>> create();
  /// Maps a previous process's state and advances its generation. Errc::unsupported: incompatible layout.
  static Result<std::unique_ptr<State>> adopt(UniqueFd file);
  /// Checks, without changing it, that this program can resume the state in `file`.
  static Result<void> check(int file);

  int fd() const { return file_.get(); }
  /// True after a hot restart: a previous process answered the kernel's INIT.
  bool is_inherited() const { return header().generation > 1; }
  /// True if the previous process crashed or hung, possibly because of one of its unanswered requests.
  bool after_crash() const { return after_crash_; }

  StateHeader& header() const { return *reinterpret_cast<StateHeader*>(memory_.data()); }
  NodeRecord& node(std::uint32_t slot) const;
  OpenRecord& open(std::uint32_t slot) const;
  std::span<RequestRecord> requests() const;
  std::span<RenameRecord> renames() const;
  /// Records a rename in progress, replacing any earlier record of `node`. Does nothing if the table is full.
  void note_rename(std::uint64_t node, std::uint64_t new_parent, std::string_view new_name);
  /// Removes the record, including one from a previous process, once the inode table is up to date.
  void forget_rename(std::uint64_t node);

 private:
  State(UniqueFd file, Mapping memory) : file_(std::move(file)), memory_(std::move(memory)) {}
  static Result<std::unique_ptr<State>> map(UniqueFd file);

  UniqueFd file_;
  Mapping memory_;
  bool after_crash_ = false;
};

/// Keeps the compiler from reordering stores across this call.
inline void in_order() {
  std::atomic_signal_fence(std::memory_order_seq_cst);
}

void store_name(NameRecord& record, std::string_view name);
std::string_view load_name(const NameRecord& record);

}  // namespace sluice::fuse::restart
