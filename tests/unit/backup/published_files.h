// Changes a node's ordinary files without a mount.
#pragma once

#include <fcntl.h>
#include <unistd.h>

#include "base/check.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::backup::testing {

/// Each call is one update of the manifest. The ids of the files depend only on the calls. Not thread-safe.
class PublishedFiles {
 public:
  /// The bytes are kept in `directory`.
  PublishedFiles(storage::Store& store, std::string directory)
      : store_(store), directory_(std::move(directory)) {
    publish({{"", {storage::EntryType::directory, 0, 0, 0755}}});
  }

  /// Creates the file if it is missing.
  void append(const std::string& path, ByteView bytes) {
    storage::ManifestEntry entry = store_.manifest().find(path);
    if (!entry.is_file()) entry = {storage::EntryType::file, 0, 0, 0644, "", {.id = ++last_id_}};
    const storage::Revision base{entry.file, entry.content};
    const std::string inode = inode_of(entry);
    const UniqueFd fd(::open(inode.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600));
    CHECK(std::cmp_equal(::write(fd.get(), bytes.data(), bytes.size()), bytes.size()));
    entry.file.size += bytes.size();
    entry.file.sequence = store_.manifest().version().sequence + 1;
    entry.file.published_ms = store_.clock().wall_ms();
    entry.file.modified_ns = entry.file.published_ms * 1'000'000;
    const auto open = [inode]() -> Result<UniqueFd> {
      return UniqueFd(::open(inode.c_str(), O_RDONLY | O_CLOEXEC));
    };
    entry.content = std::make_shared<storage::Content>(entry.file.size, open, nullptr);
    bool is_damaged = false;
    CHECK(store_.files().blocks().hash(entry.file, *entry.content, base, {}, is_damaged).has_value());
    publish({{path, entry}});
  }
  void replace(const std::string& path, ByteView bytes) {
    remove(path);
    append(path, bytes);
  }
  void remove(const std::string& path) {
    const storage::ManifestEntry entry = store_.manifest().find(path);
    if (!entry.is_file()) return;
    ::unlink(inode_of(entry).c_str());
    publish({{path, {}}});
  }
  void rename(const std::string& from, const std::string& to) {
    remove(to);
    publish({{from, {}}, {to, store_.manifest().find(from)}});
  }

 private:
  std::string inode_of(const storage::ManifestEntry& entry) const {
    return directory_ + "/inode-" + std::to_string(entry.file.id);
  }
  void publish(storage::ManifestEntries entries) {
    MutexLock lock(store_.manifest().tree_mutex());
    store_.manifest().apply(
        {{Epoch(1), store_.manifest().version().sequence + 1}, false, std::move(entries)});
  }

  storage::Store& store_;
  const std::string directory_;
  std::uint64_t last_id_ = 0;
};

}  // namespace sluice::backup::testing
