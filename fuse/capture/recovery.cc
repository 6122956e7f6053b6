#include "fuse/capture/recovery.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <cerrno>
#include <utility>

#include "base/log.h"
#include "base/utf8.h"
#include "fuse/files/kind.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"
#include "storage/tree/ordinary_files.h"
#include "storage/walk_tree.h"

namespace sluice::fuse {
namespace {

constexpr std::string_view kCleanStopFile = "/clean-stop";

// One word each for the file, its WAL and its journal. Programs can set the mtime, but not the ctime. The
// node itself changes the ctime of a WAL, when it makes it immutable.
std::string stamp(FileSystem& fs, const std::string& path) {
  std::string text;
  for (const char* suffix : {"", "-wal", "-journal"}) {
    struct stat st{};
    if (confined::stat_regular(fs.locate(path + suffix), st) != 0) {
      text += "- ";
      continue;
    }
    const timespec& time = *suffix == '\0' ? st.st_ctim : st.st_mtim;
    text += fmt::format("{}:{}:{}.{} ", st.st_ino, st.st_size, time.tv_sec, time.tv_nsec);
  }
  return text;
}

// Uses ctime, which programs cannot set, so a copy or a replacement is detected too.
bool changed_after(FileSystem& fs, const std::string& path, const timespec& time) {
  struct stat st{};
  if (confined::stat(fs.locate(path), st) != 0) return false;
  return std::pair(st.st_ctim.tv_sec, st.st_ctim.tv_nsec) > std::pair(time.tv_sec, time.tv_nsec);
}

}  // namespace

Result<void> walk_files(storage::Store& store, FunctionRef<Result<void>(const std::string& path)> visit) {
  return storage::walk_tree(store.fs(), store.fs_dir(), visit);
}

Result<std::vector<std::string>> find_database_files(storage::Store& store) {
  std::vector<std::string> names;
  TRY(walk_files(store, [&](const std::string& path) -> Result<void> {
    if (store.files().find(path).file == nullptr && storage::is_database_file(store, path))
      names.push_back(path);
    return {};
  }));
  return names;
}

// A power loss forces a rescan: with synchronous=OFF any page can be stale, and with any setting the WAL can
// have lost frames that are in the log.
std::string_view CleanStop::rescan_reason(storage::Store& store, const std::string& name) const {
  if (!was_clean_) {
    if (store.machine_restarted()) return "the machine was restarted before this node was stopped";
    const bool later = ended_ && changed_after(store.fs(), store.backing_path(name), *ended_);
    return later ? "its file was changed while no node ran" : std::string_view();
  }
  const auto it = stamps_.find(printable(storage::escape_name(name)));
  const bool same = it != stamps_.end() && it->second == stamp(store.fs(), store.backing_path(name));
  return same ? std::string_view() : "its files were changed after the node stopped";
}

bool CleanStop::may_have_changed(storage::Store& store, const std::string& name) const {
  if (!rescan_reason(store, name).empty()) return true;
  return !was_clean_ && !ended_ && changed_after(store.fs(), store.backing_path(name), last_commit_);
}

bool CleanStop::was_removed_offline(storage::Store& store, const std::string& name) const {
  const std::string path = store.backing_path(name);
  struct stat st{};
  if (confined::stat(store.fs().locate(path), st) != ENOENT) return false;
  if (was_clean_) {
    const auto it = stamps_.find(printable(storage::escape_name(name)));
    return it != stamps_.end() && !it->second.starts_with('-');
  }
  // The name of a new database may not have reached the disk. Its manifest entry does before it is sent.
  if (store.machine_restarted() && store.manifest().find(name).type != storage::EntryType::database)
    return false;
  // Capture creates the marker before it lets a client remove or rename the file.
  const Result<bool> expected = store.markers().exists(storage::Marker::rescan, name);
  return expected.has_error() || !*expected;
}

bool CleanStop::closed_cleanly(const std::string& name) const {
  return stamps_.contains(printable(storage::escape_name(name)));
}

bool CleanStop::left_wal(const std::string& name) const {
  const auto it = stamps_.find(printable(storage::escape_name(name)));
  return it != stamps_.end() && it->second.compare(it->second.find(' ') + 1, 1, "-") != 0;
}

CleanStop read_clean_stop(storage::Store& store) {
  CleanStop clean;
  const std::string life = store.data_dir() + std::string(storage::kLifeFile);
  const auto life_state = read_file(store.fs(), life, 64);
  struct stat st{};
  if (life_state.has_value() && as_text(*life_state) == storage::kEnded &&
      confined::stat(store.fs().locate(life), st) == 0)
    clean.ended_ = st.st_ctim;
  std::int64_t last_commit_ms = 0;
  for (const auto& database : store.list())
    last_commit_ms = std::max(last_commit_ms, database->timestamp_ms());
  clean.last_commit_ = {last_commit_ms / 1000, last_commit_ms % 1000 * 1'000'000};
  const std::string path = store.data_dir() + std::string(kCleanStopFile);
  const auto content = read_file(store.fs(), path, 256u << 20);
  if (content.has_error()) return clean;
  clean.was_clean_ = true;
  std::string_view text = as_text(*content);
  while (!text.empty()) {
    const std::size_t end = text.find('\n');
    const std::string_view line = text.substr(0, end);
    const std::size_t tab = line.find('\t');
    if (tab != std::string_view::npos)
      clean.stamps_[std::string(line.substr(0, tab))] = std::string(line.substr(tab + 1));
    text = end == std::string_view::npos ? std::string_view() : text.substr(end + 1);
  }
  return clean;
}

Result<void> forget_clean_stop(storage::Store& store) {
  bool any = false;
  for (const std::string_view file : {kCleanStopFile, storage::kLifeFile}) {
    const Result<void> removed = store.fs().unlink(store.data_dir() + std::string(file));
    if (removed.has_error() && removed.error().code != Errc::not_found) return removed;
    any |= !removed.has_error() && file == kCleanStopFile;
  }
  return any ? store.fs().sync_directory(store.data_dir()) : Result<void>();
}

Result<void> note_clean_stop(storage::Store& store, const std::set<std::string>& unclean) {
  std::string text;
  for (const auto& database : store.list()) {
    if (unclean.contains(database->name())) continue;
    text += printable(storage::escape_name(database->name())) + "\t" +
            stamp(store.fs(), store.backing_path(database->name())) + "\n";
  }
  return write_file_atomically(store.fs(), store.data_dir() + std::string(kCleanStopFile), as_bytes(text));
}

}  // namespace sluice::fuse
