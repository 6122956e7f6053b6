// A plain directory in memory. It knows every state that the answers to the system calls still allow.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "tests/fault/sim/file_call.h"

namespace sluice::sim {

enum class FileType { file, directory, symlink };

/// What a program finds under a name.
struct TreeEntry {
  FileType type{};
  mode_t mode = 0;
  std::string content{};     ///< or the target
  std::string first_name{};  ///< among the hard links
  bool operator==(const TreeEntry&) const = default;
};
using Tree = std::map<std::string, TreeEntry>;

/// Omits the side files of databases, and gives every database the content kDatabaseContent.
Tree read_tree(const std::string& directory);
/// One line for each name.
std::string describe(const Tree& tree);

class FileModel {
 public:
  struct Inode {
    FileType type{};
    std::set<mode_t> modes{};
    /// The content of the last successful close or fsync, and the content after each later write.
    std::set<std::string> contents{""};
    bool may_be_absent = false;  ///< it is new, and no close or fsync has succeeded
    bool may_be_torn = false;    ///< its writer's node has lost its power

    bool allows(const std::string& content) const;
    bool is_database() const { return contents.rbegin()->starts_with(kDatabaseContent); }
  };
  using Names = std::map<std::string, std::size_t>;  ///< with the numbers of their inodes

  /// Makes `tree` the only state.
  void adopt(const Tree& tree);
  /// Describes how `tree` differs from the possible states, or returns "" if it is one of them.
  std::string difference(const Tree& tree) const;
  /// The same for a result of read_tree(), which does not show the commits of databases.
  bool may_be(const Tree& tree) const;

  /// True if `call`, which takes paths, succeeds and has the same effect in every possible state.
  bool accepts(const FileCall& call) const;
  /// Makes an accepted call. Unless `is_certain`, the state without it also stays possible.
  void apply(const FileCall& call, bool is_certain);
  /// Call after apply() for a rename that the end of its node has interrupted.
  void allow_empty_directories(const FileCall& rename);
  /// Removes a file that a node has reported as damaged or missing. Returns false, and changes nothing,
  /// unless its writer has lost its power or the file may have been removed.
  bool give_up(const std::string& path);

  /// The names in one of the possible states.
  const Names& names() const { return states_.front(); }
  std::optional<std::size_t> find(const std::string& path) const;
  /// True if the inode has no name in some possible state.
  bool may_be_removed(std::size_t number) const;
  /// The same for all possible states.
  bool is_removed(std::size_t number) const;
  Inode& inode(std::size_t number) { return inodes_[number]; }

 private:
  bool is_certain(const std::string& path) const;
  bool has_interrupted_commit(const std::string& path) const;
  bool is_empty(const std::string& directory) const;
  std::optional<FileType> type_of(const std::string& path) const;
  bool has_parent(const std::string& path) const;
  std::string difference(const Tree& tree, const Names& names) const;

  std::vector<Inode> inodes_;
  std::vector<Names> states_{Names()};
};

}  // namespace sluice::sim
