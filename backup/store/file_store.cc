#include "backup/store/file_store.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <atomic>

#include "base/clock.h"
#include "base/os.h"
#include "base/temp_file.h"
#include "storage/types/ids.h"

namespace sluice::backup {
namespace {

const std::string kStagingDirectory = kInternalDirectory + "tmp/";
constexpr std::int64_t kAbandonedAfterMs = 60 * 60'000;

Error cancelled_error() {
  return make_error(Errc::cancelled, "the access to the backup was cancelled");
}

Result<void> make_private_directory(const std::string& path) {
  if (::mkdir(path.c_str(), 0700) == 0) return real_file_system().sync_directory(parent_directory(path));
  return errno == EEXIST ? Result<void>() : errno_error("create the directory " + path, errno);
}

/// Creates the directories of `key` below `root`, which ends in '/'.
Result<void> make_parents(const std::string& root, const std::string& key) {
  for (std::size_t slash = key.find('/'); slash != std::string::npos; slash = key.find('/', slash + 1))
    TRY(make_private_directory(root + key.substr(0, slash)));
  return {};
}

/// True if `directory` is missing, or is empty and has nothing mounted on it.
bool may_be_missing_mount(const std::string& directory) {
  struct stat own{};
  struct stat parent{};
  if (::stat(directory.c_str(), &own) != 0 || ::stat((directory + "/..").c_str(), &parent) != 0) return true;
  const auto entries = real_file_system().list(directory);
  return own.st_dev == parent.st_dev && entries.has_value() && entries->empty();
}

class FileWriter final : public ObjectWriter {
 public:
  FileWriter(TempFile file, std::string root, std::string key, std::int64_t timestamp_ms, IfExists if_exists,
             const std::atomic<bool>& cancelled)
      : file_(std::move(file)),
        root_(std::move(root)),
        key_(std::move(key)),
        timestamp_ms_(timestamp_ms),
        if_exists_(if_exists),
        cancelled_(cancelled) {}

  Result<void> write(ByteView bytes) override {
    if (cancelled_) return cancelled_error();
    TRY(file_.write_at(size_, bytes));
    (void)::sync_file_range(file_.fd(), static_cast<off_t>(size_), 0, SYNC_FILE_RANGE_WRITE);
    size_ += bytes.size();
    return {};
  }

  Result<void> finish() override {
    const std::string path = root_ + key_;
    const timespec time{timestamp_ms_ / 1000, timestamp_ms_ % 1000 * 1'000'000};
    const timespec times[2] = {time, time};
    (void)::futimens(file_.fd(), times);  // only Litestream reads them
    if (::fsync(file_.fd()) != 0) return errno_error("write " + path, errno);
    if (cancelled_) return cancelled_error();
    TRY(make_parents(root_, key_));
    const unsigned flags = if_exists_ == IfExists::fail ? RENAME_NOREPLACE : 0;
    int rc = ::renameat2(AT_FDCWD, file_.path().c_str(), AT_FDCWD, path.c_str(), flags);
    if (rc != 0 && errno == EINVAL && flags != 0) rc = ::link(file_.path().c_str(), path.c_str());  // NFS
    if (rc != 0) return errno_error("create " + path, errno);
    return real_file_system().sync_directory(parent_directory(path));
  }

 private:
  TempFile file_;
  const std::string root_;
  const std::string key_;
  const std::int64_t timestamp_ms_;
  const IfExists if_exists_;
  const std::atomic<bool>& cancelled_;
  std::uint64_t size_ = 0;
};

class FileStore final : public ObjectStore {
 public:
  explicit FileStore(const Location& location)
      : url_(location.url()), root_(key_of_name(location.path) + "/") {}

  const std::string& url() const override { return url_; }
  std::string level_directory(int level) const override { return fmt::format("ltx/{}/", level); }

  Result<void> prepare_for_writing() override {
    TRY(begin_request());
    const std::string root = root_.substr(0, root_.size() - 1);
    if (::access(root.c_str(), F_OK) != 0 && may_be_missing_mount(parent_directory(root)))
      return make_error(Errc::not_found,
                        root + " does not exist; mount its disk, or create the directory for a new backup");
    TRY(make_private_directory(root));
    TRY(make_parents(root_, kStagingDirectory));
    TRY_ASSIGN(const auto staged, list(kStagingDirectory, ""));
    for (const ObjectInfo& file : staged)
      if (file.stored_ms < system_clock().wall_ms() - kAbandonedAfterMs)
        (void)::unlink((root_ + file.key).c_str());
    return {};
  }

  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    std::vector<ObjectInfo> objects;
    for (std::vector<std::string> pending{directory}; !pending.empty();) {
      const std::string current = std::move(pending.back());
      pending.pop_back();
      TRY_ASSIGN(const auto entries, read_directory(current));
      for (const auto& [name, st] : entries) {
        const std::string key = current + name;
        // The modification time is that of the content.
        const std::int64_t stored_ms = st.st_ctim.tv_sec * 1000 + st.st_ctim.tv_nsec / 1'000'000;
        if (S_ISDIR(st.st_mode)) pending.push_back(key + "/");
        if (S_ISREG(st.st_mode) && key > after)
          objects.push_back({key, static_cast<std::uint64_t>(st.st_size), stored_ms});
      }
    }
    return objects;
  }

  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    TRY_ASSIGN(const auto entries, read_directory(directory));
    std::vector<std::string> names;
    for (const auto& [name, st] : entries)
      if (S_ISDIR(st.st_mode)) names.push_back(name);
    return names;
  }

  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    TRY(begin_request());
    const UniqueFd file(::open((root_ + key).c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK));
    if (!file) return errno_error("open " + root_ + key, errno);
    std::size_t done = 0;
    if (const int err = read_all(file.get(), offset, out, done))
      return errno_error("read " + root_ + key, err);
    return done;
  }

  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t timestamp_ms,
                                               IfExists if_exists) override {
    TRY(begin_request());
    TRY(make_parents(root_, kStagingDirectory));
    TRY_ASSIGN(const std::string staging, canonical_path(root_ + kStagingDirectory));
    TRY_ASSIGN(TempFile file, TempFile::create(staging, random_nonce()));
    return std::unique_ptr<ObjectWriter>(
        std::make_unique<FileWriter>(std::move(file), root_, key, timestamp_ms, if_exists, cancelled_));
  }

  Result<void> remove(const std::vector<std::string>& keys) override {
    TRY(begin_request());
    for (const std::string& key : keys) {
      if (::unlink((root_ + key).c_str()) != 0 && errno != ENOENT)
        return errno_error("remove " + root_ + key, errno);
      std::string directory = parent_directory(key);
      while (directory != "." && ::rmdir((root_ + directory).c_str()) == 0)
        directory = parent_directory(directory);
    }
    return {};
  }

  void cancel() override { cancelled_ = true; }
  std::uint64_t requests() const override { return requests_; }

 private:
  using Entries = std::vector<std::pair<std::string, struct stat>>;

  Result<void> begin_request() {
    ++requests_;
    return cancelled_ ? Result<void>(cancelled_error()) : Result<void>();
  }

  /// A missing directory is empty, unless the root is missing too.
  Result<Entries> read_directory(const std::string& directory) {
    TRY(begin_request());
    Entries entries;
    const DirPtr stream(::opendir((root_ + directory).c_str()));
    if (stream == nullptr) {
      const int err = errno;
      if (err == ENOENT && ::access(root_.c_str(), F_OK) == 0) return entries;
      const std::string parent = parent_directory(root_.substr(0, root_.size() - 1));
      if (err == ENOENT && ::access(parent.c_str(), F_OK) != 0)
        return make_error(
            Errc::unavailable,
            parent + " does not exist; mount its disk, or create the directory for a new backup");
      return errno_error("open the directory " + root_ + (err == ENOENT ? "" : directory), err);
    }
    for (;;) {
      errno = 0;
      const dirent* const entry = ::readdir(stream.get());
      if (entry == nullptr) break;
      const std::string name = entry->d_name;
      struct stat st{};
      if (name == "." || name == "..") continue;
      if (::fstatat(::dirfd(stream.get()), entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0) {
        // Skipping a link would hide a part of the backup, and following it would let retention remove other
        // files.
        if (S_ISLNK(st.st_mode))
          return make_error(Errc::io,
                            root_ + directory + name + " is a symbolic link; replace it with its target");
        entries.emplace_back(name, st);
      } else if (errno != ENOENT) {
        break;
      }
    }
    if (errno != 0) return errno_error("read the directory " + root_ + directory, errno);
    return entries;
  }

  const std::string url_;
  const std::string root_;
  std::atomic<bool> cancelled_{false};
  std::atomic<std::uint64_t> requests_{0};
};

}  // namespace

std::unique_ptr<ObjectStore> open_file_store(const Location& location) {
  return std::make_unique<FileStore>(location);
}

}  // namespace sluice::backup
