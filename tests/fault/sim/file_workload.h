// Makes random system calls on the nodes' mounts, one at a time, and compares their trees with a FileModel.
#pragma once

#include <array>
#include <list>
#include <thread>

#include "tests/fault/sim/computer.h"
#include "tests/fault/sim/file_model.h"

namespace sluice::sim {

/// A string result describes a violation, or is empty.
class FileWorkload {
 public:
  using Nodes = std::array<std::unique_ptr<Computer>, kNodes>;
  FileWorkload(const Nodes& nodes, const Options& options) : nodes_(nodes), options_(options) {}

  /// Begins a round on a thread of its own. Without faults, every call must succeed.
  void start(bool has_faults);
  void note_power_failure_of_all_nodes() { has_lost_all_power_ = true; }
  /// Ends the round, and closes the open files.
  std::string finish();
  /// Waits until all nodes have the same tree, which the model must allow. The model then adopts it.
  std::string settle();

 private:
  /// An open file. It is its inode's only one, because the last close of several wins.
  struct Writer {
    std::size_t node = 0;
    const Machine* machine = nullptr;
    unsigned power_failures = 0;  ///< of the node, at the open
    int fd = -1;                  ///< -1 after a close that has failed
    std::size_t inode = 0;        ///< in the model
    ino_t shown_inode = 0;
    bool is_author = false;  ///< it has created or emptied the file, and may therefore write on a replica
    bool was_renamed = false;
    std::string content{};
    bool has_changed = false;  ///< since the last successful close or fsync
  };

  void step();
  FileCall random_path_call();
  std::string random_path(bool exists);
  FileCall random_call(const Writer& writer);
  bool may_call(std::size_t node, const FileCall& call);
  void call_with_paths(std::size_t node, FileCall call);
  void call_with_writer(Writer& writer, FileCall call);
  void expect_refusal(const Writer& writer, FileCall call);
  void confirm(Writer& writer);
  Writer* writer_of(const std::string& path);
  bool is_named(const Writer& writer);
  void drop_dead_writers();
  int run(std::size_t node, FileCall& call, bool is_fenced = false);
  bool has_leftover_wal(const std::string& path) const;
  bool may_be_fenced(const Writer& writer) const;

  std::optional<std::size_t> random_primary();
  std::string await_rest(Time limit);
  void remove_reported_files();
  void remove_interrupted_creations();
  void remove_local_directories(std::size_t node, std::string path);
  bool commit_change();
  std::string await_barrier(Time limit);
  std::string unsettled();
  std::string read_through_mount(std::size_t node, Tree& tree);
  bool is_primary(std::size_t node) const;
  /// With `async`, a fault may lose any change, and the nodes only have to agree.
  bool is_exact() const { return options_.quorum || !has_faults_; }

  const Nodes& nodes_;
  const Options& options_;
  const bool has_databases_ = Scheduler::instance().random(2) == 0;
  FileModel model_;
  std::list<Writer> writers_;
  std::set<std::string> interrupted_creations_;
  std::set<std::string> database_names_;  ///< all that databases have had
  std::thread thread_;
  bool has_faults_ = false;
  std::set<decltype(Writer::inode)> interrupted_writes_;  ///< since the cluster was last at rest
  bool has_lost_all_power_ = false;                       ///< since the last call
  bool is_finishing_ = false;
  unsigned calls_ = 0;  ///< that have succeeded
  std::string violation_;
};

}  // namespace sluice::sim
