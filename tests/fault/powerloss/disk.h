// The fault model: the possible contents of a disk after a power loss (decision 0007).
//
// There are two models for creations, removals and renames:
//
//   journal   ext4 with data=ordered. A prefix of their global order survives. Any sync makes all earlier
//             ones durable.
//   names     POSIX. A prefix survives within each directory, and only a sync of that directory makes them
//             durable. A rename between directories survives in both or in neither.
//
// In both models, a file has the content of its last sync plus a subset of the later writes, split at 4 KiB
// boundaries: none, all, a prefix in write order (with a torn last piece), or a random selection. A lost
// piece may still extend the file with zeros. Truncations survive or are lost in the same way.
//
// A mode and a modification time, if they are recorded, follow ext4 in both models: they survive if any
// later sync or change of a name does. Those of a truncation survive if the file has any new content, because
// ext4 logs a size together with its time.
#pragma once

#include <map>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "tests/fault/powerloss/trace.h"

namespace sluice::powerloss {

enum class Names { journal, names };
enum class Data { none, all, prefix, luck };

struct Policy {
  Names names{};
  Data data{};
};

/// Chooses a random loss policy.
Policy policy_of(std::mt19937_64& random);

struct Image {
  std::map<std::string, Bytes> files;  ///< by path relative to the root
  std::set<std::string> directories;
  std::map<std::string, std::string> links;     ///< further names of `files`, each with the first name
  std::map<std::string, std::string> symlinks;  ///< with their targets
  std::map<std::string, Attributes> attributes;
};

/// The state of the disk at a point in a trace. The point only moves forward.
class Disk {
 public:
  explicit Disk(const std::vector<Op>& ops) : ops_(ops) {}
  /// Applies the operations from the current point up to `upto`.
  void advance(std::size_t upto);
  /// Returns a random image that a power loss at the current point could leave.
  Image sample(std::mt19937_64& random, Policy policy) const;

 private:
  struct File {
    Bytes synced;
    std::vector<std::size_t> since;       ///< writes and truncations since the last sync
    std::vector<std::size_t> attributes;  ///< the durable ones, and then the later changes
  };
  struct NameOp {
    std::size_t at;
    bool synced_by_journal = false;
    std::set<int> synced_in;  ///< directories that were synced since
  };

  void sync(File& file) const;
  std::optional<Attributes> choose_attributes(int file, std::mt19937_64& random,
                                              const std::vector<bool>& kept, bool has_new_content) const;
  std::vector<bool> choose_names(std::mt19937_64& random, Names names) const;
  Bytes content(int file, std::mt19937_64& random, Data data, std::size_t cut) const;
  void build(const std::vector<bool>& kept, std::map<int, std::map<std::string, int>>& directories,
             std::set<int>& known) const;

  const std::vector<Op>& ops_;
  std::size_t point_ = 0;
  std::size_t last_sync_ = 0;
  std::map<int, std::string> symlinks_;
  std::map<int, File> files_;
  std::vector<NameOp> names_;
};

/// Returns the present content of a directory.
Image read_image(const std::string& directory);
/// Writes the image to an empty directory.
void write_image(const Image& image, const std::string& directory);

}  // namespace sluice::powerloss
