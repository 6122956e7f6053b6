#include "tests/fault/powerloss/disk.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <filesystem>

namespace sluice::powerloss {
namespace {

constexpr std::uint64_t kPage = 4096;

void put(Bytes& content, std::uint64_t offset, ByteView data) {
  const auto end = static_cast<std::size_t>(offset) + data.size();
  if (content.size() < end) content.resize(end);
  std::copy(data.begin(), data.end(), content.begin() + static_cast<std::ptrdiff_t>(offset));
}

void perform(Bytes& content, const Op& op) {
  if (op.kind == OpKind::truncate) {
    content.resize(static_cast<std::size_t>(op.offset));
  } else {
    put(content, op.offset, op.data);
  }
}

bool changes_names(OpKind kind) {
  switch (kind) {
    case OpKind::create:
    case OpKind::make_directory:
    case OpKind::unlink:
    case OpKind::remove_directory:
    case OpKind::rename:
    case OpKind::link:
    case OpKind::symlink:
      return true;
    default:
      return false;
  }
}

std::size_t up_to(std::mt19937_64& random, std::size_t most) {
  return std::uniform_int_distribution<std::size_t>(0, most)(random);
}

}  // namespace

Policy policy_of(std::mt19937_64& random) {
  static constexpr Data kinds[] = {Data::none, Data::all, Data::prefix, Data::prefix, Data::luck, Data::luck};
  return {random() % 2 == 0 ? Names::journal : Names::names, kinds[random() % 6]};
}

void Disk::sync(File& file) const {
  for (const std::size_t at : file.since) perform(file.synced, ops_[at]);
  file.since.clear();
  if (!file.attributes.empty()) file.attributes = {file.attributes.back()};
}

void Disk::advance(std::size_t upto) {
  for (; point_ < upto; ++point_) {
    const Op& op = ops_[point_];
    if (changes_names(op.kind)) {
      names_.push_back({point_, false, {}});
      if (op.kind == OpKind::symlink) symlinks_[op.file] = op.to_name;
    } else if (op.kind == OpKind::write || op.kind == OpKind::truncate) {
      files_[op.file].since.push_back(point_);
    } else if (op.kind == OpKind::attributes) {
      files_[op.file].attributes.push_back(point_);
    } else if (op.kind == OpKind::sync || op.kind == OpKind::sync_directory) {
      sync(files_[op.file]);
    } else if (op.kind == OpKind::sync_everything) {
      for (auto& [number, file] : files_) sync(file);
      for (NameOp& name : names_) name.synced_in = {ops_[name.at].directory, ops_[name.at].to_directory};
    }
    if (op.kind != OpKind::sync && op.kind != OpKind::sync_directory && op.kind != OpKind::sync_everything)
      continue;
    last_sync_ = point_;
    for (NameOp& name : names_) {
      name.synced_by_journal = true;
      if (op.kind == OpKind::sync_directory) name.synced_in.insert(op.file);
    }
  }
}

std::vector<bool> Disk::choose_names(std::mt19937_64& random, Names names) const {
  std::vector<bool> kept(names_.size());
  if (names == Names::journal) {
    const auto certain = static_cast<std::size_t>(
        std::count_if(names_.begin(), names_.end(), [](const NameOp& op) { return op.synced_by_journal; }));
    std::fill_n(kept.begin(), certain + up_to(random, names_.size() - certain), true);
    return kept;
  }
  // By directory: how many of the operations in it survive.
  std::map<int, std::vector<std::size_t>> by_directory;
  for (std::size_t i = 0; i < names_.size(); ++i) {
    const Op& op = ops_[names_[i].at];
    by_directory[op.directory].push_back(i);
    if (op.to_directory >= 0 && op.to_directory != op.directory) by_directory[op.to_directory].push_back(i);
  }
  for (const auto& [directory, ops] : by_directory) {
    const auto certain =
        static_cast<std::size_t>(std::count_if(ops.begin(), ops.end(), [this, d = directory](std::size_t i) {
          return names_[i].synced_in.contains(d);
        }));
    // Favour all and nothing, the typical outcomes on a busy and on an idle file system.
    const std::size_t open = ops.size() - certain;
    const std::size_t more = random() % 3 == 0 ? up_to(random, open) : random() % 2 == 0 ? open : 0;
    for (std::size_t i = 0; i < certain + more; ++i) kept[ops[i]] = true;
  }
  // If a rename survives, so do all earlier operations in both directories.
  for (bool changed = true; changed;) {
    changed = false;
    for (const auto& [directory, ops] : by_directory) {
      std::size_t last = ops.size();
      while (last > 0 && !kept[ops[last - 1]]) --last;
      for (std::size_t i = 0; i < last; ++i) {
        if (kept[ops[i]]) continue;
        kept[ops[i]] = true;
        changed = true;
      }
    }
  }
  return kept;
}

void Disk::build(const std::vector<bool>& kept, std::map<int, std::map<std::string, int>>& directories,
                 std::set<int>& known) const {
  known.insert(0);
  for (std::size_t i = 0; i < names_.size(); ++i) {
    const Op& op = ops_[names_[i].at];
    // A directory exists even if its name is lost. It is then unreachable.
    if (op.kind == OpKind::make_directory) known.insert(op.file);
    if (!kept[i]) continue;
    auto& entries = directories[op.directory];
    switch (op.kind) {
      case OpKind::create:
      case OpKind::make_directory:
      case OpKind::link:
      case OpKind::symlink:
        entries[op.name] = op.file;
        break;
      case OpKind::unlink:
      case OpKind::remove_directory:
        entries.erase(op.name);
        break;
      case OpKind::rename:
        entries.erase(op.name);
        directories[op.to_directory][op.to_name] = op.file;
        break;
      default:
        break;
    }
  }
}

Bytes Disk::content(int file, std::mt19937_64& random, Data data, std::size_t cut) const {
  const auto found = files_.find(file);
  if (found == files_.end()) return {};
  Bytes content = found->second.synced;
  for (const std::size_t at : found->second.since) {
    const Op& op = ops_[at];
    const bool whole = data == Data::all || (data == Data::prefix && at < cut);
    if (op.kind == OpKind::truncate) {
      if (whole || (data == Data::luck && random() % 2 == 0)) perform(content, op);
      continue;
    }
    const bool torn = data == Data::luck || (data == Data::prefix && at == cut);
    const std::uint64_t end = op.offset + op.data.size();
    for (std::uint64_t from = op.offset; from < end && (whole || torn);) {
      const std::uint64_t to = std::min(end, (from / kPage + 1) * kPage);
      const ByteView piece = ByteView(op.data).subspan(static_cast<std::size_t>(from - op.offset),
                                                       static_cast<std::size_t>(to - from));
      if (whole || random() % 2 == 0) {
        put(content, from, piece);
      } else if (content.size() < to && random() % 2 == 0) {
        content.resize(static_cast<std::size_t>(to));  // the size without the data
      }
      from = to;
    }
  }
  return content;
}

std::optional<Attributes> Disk::choose_attributes(int file, std::mt19937_64& random,
                                                  const std::vector<bool>& kept, bool has_new_content) const {
  const auto found = files_.find(file);
  if (found == files_.end() || found->second.attributes.empty()) return std::nullopt;
  std::size_t certain = last_sync_;  // the changes before this point survive
  for (std::size_t i = 0; i < names_.size(); ++i)
    if (kept[i]) certain = std::max(certain, names_[i].at);
  const auto is_truncation = [this](std::size_t at) { return ops_[at].kind == OpKind::truncate; };
  const std::vector<std::size_t>& since = found->second.since;
  if (const auto cut = std::ranges::find_if(since, is_truncation); has_new_content && cut != since.end())
    certain = std::max(certain, *cut);
  const std::vector<std::size_t>& changes = found->second.attributes;
  std::size_t first = 0;
  while (first + 1 < changes.size() && changes[first + 1] < certain) ++first;
  return ops_[changes[first + up_to(random, changes.size() - 1 - first)]].attributes;
}

Image Disk::sample(std::mt19937_64& random, Policy policy) const {
  std::map<int, std::map<std::string, int>> directories;
  std::set<int> known;
  const std::vector<bool> kept = choose_names(random, policy.names);
  build(kept, directories, known);
  const std::size_t cut = up_to(random, point_);
  Image image;
  std::map<int, std::string> first_names;
  std::vector<std::pair<std::string, int>> left{{"", 0}};
  while (!left.empty()) {
    const auto [path, directory] = left.back();
    left.pop_back();
    for (const auto& [name, file] : directories[directory]) {
      const std::string below = path.empty() ? name : path + "/" + name;
      if (const auto symlink = symlinks_.find(file); symlink != symlinks_.end()) {
        image.symlinks[below] = symlink->second;
        continue;
      }
      if (!known.contains(file) && !first_names.try_emplace(file, below).second) {
        image.links[below] = first_names[file];
        continue;
      }
      if (known.contains(file)) {
        image.directories.insert(below);
        left.emplace_back(below, file);
      } else {
        // The loss policy may differ from file to file.
        const Data data = policy.data == Data::luck && random() % 4 == 0 ? Data::all : policy.data;
        image.files[below] = content(file, random, data, cut);
      }
      const bool has_new_content = files_.contains(file) && image.files.contains(below) &&
                                   image.files[below] != files_.at(file).synced;
      if (const auto attributes = choose_attributes(file, random, kept, has_new_content))
        image.attributes[below] = *attributes;
    }
  }
  return image;
}

Image read_image(const std::string& directory) {
  std::set<std::string> paths;
  for (const auto& entry : std::filesystem::recursive_directory_iterator(directory))
    paths.insert(entry.path().string().substr(directory.size() + 1));
  Image image;
  std::map<ino_t, std::string> first_names;
  for (const std::string& path : paths) {
    const std::string full = directory + "/" + path;
    struct stat st{};
    if (::lstat(full.c_str(), &st) != 0) std::abort();
    if (S_ISLNK(st.st_mode)) {
      image.symlinks[path] = std::filesystem::read_symlink(full);
    } else if (!first_names.try_emplace(st.st_ino, path).second) {
      image.links[path] = first_names[st.st_ino];
    } else if (S_ISDIR(st.st_mode)) {
      image.directories.insert(path);
      image.attributes[path] = attributes_of(full, st);
    } else {
      Bytes& content = image.files[path] = Bytes(static_cast<std::size_t>(st.st_size));
      const int fd = real_open(full.c_str(), O_RDONLY | O_CLOEXEC, 0);
      if (::pread(fd, content.data(), content.size(), 0) != st.st_size) std::abort();
      ::close(fd);
      image.attributes[path] = attributes_of(full, st);
    }
  }
  return image;
}

void write_image(const Image& image, const std::string& directory) {
  for (const std::string& path : image.directories) {
    if (::mkdir((directory + "/" + path).c_str(), 0755) != 0) std::abort();
  }
  static const Bytes zeros(kPage);
  for (const auto& [path, content] : image.files) {
    const int fd = ::open((directory + "/" + path).c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    if (fd < 0 || ::ftruncate(fd, static_cast<off_t>(content.size())) != 0) std::abort();
    for (std::size_t at = 0; at < content.size(); at += kPage) {
      const std::size_t n = std::min<std::size_t>(kPage, content.size() - at);
      if (std::memcmp(content.data() + at, zeros.data(), n) == 0) continue;
      if (::pwrite(fd, content.data() + at, n, static_cast<off_t>(at)) != static_cast<ssize_t>(n))
        std::abort();
    }
    ::close(fd);
  }
  const std::filesystem::path root = directory;
  for (const auto& [path, first] : image.links) std::filesystem::create_hard_link(root / first, root / path);
  for (const auto& [path, target] : image.symlinks) std::filesystem::create_symlink(target, root / path);
  for (const auto& [path, attributes] : image.attributes) {
    const timespec times[2] = {{0, UTIME_OMIT}, attributes.modified};
    const std::string& id = attributes.file_id;
    if (!id.empty() && ::setxattr((root / path).c_str(), kFileIdAttribute, id.data(), id.size(), 0) != 0)
      std::abort();
    if (::chmod((root / path).c_str(), attributes.mode) != 0 ||
        ::utimensat(AT_FDCWD, (root / path).c_str(), times, 0) != 0)
      std::abort();
  }
}

}  // namespace sluice::powerloss
