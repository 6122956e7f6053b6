#include "tests/fault/sim/file_model.h"

#include <fmt/format.h>

#include <algorithm>

#include "tests/fault/powerloss/disk.h"
#include "tests/fault/sim/limits.h"

namespace sluice::sim {
namespace {

using Kind = FileCall::Kind;

constexpr std::size_t kMostStates = 16;

bool is_within(const std::string& path, const std::string& top) {
  return path == top || path.starts_with(top + '/');
}

/// Shows runs of equal bytes, such as "a*10 0*4096".
std::string describe(const std::string& content) {
  if (content.starts_with(kDatabaseContent)) return content;
  std::string text;
  for (std::size_t at = 0, end = 0; at < content.size(); at = end) {
    end = std::min(content.find_first_not_of(content[at], at), content.size());
    text += fmt::format("{}{}*{}", at == 0 ? "" : " ", content[at] == 0 ? '0' : content[at], end - at);
  }
  return '"' + text + '"';
}

void rename(FileModel::Names& names, const std::string& from, const std::string& to) {
  if (names.contains(to) && names[to] == names[from]) return;
  FileModel::Names renamed;
  for (const auto& [path, inode] : names)
    if (path != to) renamed[is_within(path, from) ? to + path.substr(from.size()) : path] = inode;
  names = std::move(renamed);
}

}  // namespace

Tree read_tree(const std::string& directory) {
  powerloss::Image image = powerloss::read_image(directory);
  Tree tree;
  for (const std::string& path : image.directories)
    tree[path] = {FileType::directory, image.attributes[path].mode, "", path};
  for (const auto& [path, content] : image.files) {
    if (path.find('-') != std::string::npos) continue;
    const std::string text(as_text(content).starts_with("SQLite format 3") ? kDatabaseContent
                                                                           : as_text(content));
    tree[path] = {FileType::file, image.attributes[path].mode, text, path};
  }
  for (const auto& [path, target] : image.symlinks) tree[path] = {FileType::symlink, 0, target, path};
  for (const auto& [path, first] : image.links) tree[path] = tree[first];
  return tree;
}

std::string describe(const Tree& tree) {
  std::string text;
  for (const auto& [path, entry] : tree) {
    text += entry.type == FileType::symlink     ? fmt::format("  {} -> {}\n", path, entry.content)
            : entry.type == FileType::directory ? fmt::format("  {}/ {:o}\n", path, entry.mode)
            : entry.first_name != path
                ? fmt::format("  {} = {}\n", path, entry.first_name)
                : fmt::format("  {} {:o} {}\n", path, entry.mode, describe(entry.content));
  }
  return text;
}

// After a power failure, an append can be incomplete, with NUL bytes in place of lost ones.
bool FileModel::Inode::allows(const std::string& content) const {
  if (contents.contains(content) || !may_be_torn) return contents.contains(content);
  const auto was_written = [&](std::size_t at) {
    return std::ranges::any_of(contents, [&](const std::string& one) {
      return at < one.size() && (content[at] == 0 || content[at] == one[at]);
    });
  };
  const bool is_torn = std::ranges::any_of(contents, [&](const std::string& beginning) {
    std::size_t at = beginning.size();
    while (at < content.size() && was_written(at)) ++at;
    return at == content.size() && content.starts_with(beginning);
  });
  if (is_torn) meet_limit("A file that was being appended to can have NUL bytes at its end");
  return is_torn;
}

void FileModel::adopt(const Tree& tree) {
  inodes_.clear();
  Names names;
  for (const auto& [path, entry] : tree) {
    names[path] = entry.first_name == path ? inodes_.size() : names.at(entry.first_name);
    if (entry.first_name == path) inodes_.push_back({entry.type, {entry.mode}, {entry.content}});
  }
  states_ = {names};
}

std::string FileModel::difference(const Tree& tree) const {
  std::set<std::string> differences;
  for (const Names& names : states_) differences.insert(difference(tree, names));
  return differences.contains("") ? "" : fmt::format("{}", fmt::join(differences, ", or "));
}

bool FileModel::may_be(const Tree& tree) const {
  FileModel vague = *this;
  for (Inode& inode : vague.inodes_)
    if (inode.is_database()) inode.contents.insert(kDatabaseContent);
  return vague.difference(tree).empty();
}

std::string FileModel::difference(const Tree& tree, const Names& names) const {
  for (const auto& [path, entry] : tree)
    if (!names.contains(path)) return path + " should not exist";
  std::map<std::size_t, std::string> first_names;
  for (const auto& [path, number] : names) {
    const Inode& inode = inodes_[number];
    const auto found = tree.find(path);
    if (found == tree.end() && inode.may_be_absent) continue;
    if (found == tree.end()) return path + " is lost";
    const TreeEntry& entry = found->second;
    if (entry.type != inode.type) return path + " has the wrong type";
    if (entry.first_name != first_names.try_emplace(number, path).first->second)
      return path + " has the wrong hard links";
    if (!inode.allows(entry.content)) {
      std::string text = path + " has the wrong content, and not";
      for (const std::string& content : inode.contents) text += ' ' + describe(content);
      return text;
    }
    if (!inode.modes.contains(entry.mode)) return path + " has the wrong mode";
  }
  return {};
}

bool FileModel::accepts(const FileCall& call) const {
  if (states_.size() >= kMostStates || !is_certain(call.path)) return false;
  if (call.has_two_names() && !(is_certain(call.other) && has_parent(call.other))) return false;
  const std::optional<FileType> type = type_of(call.path);
  const std::optional<FileType> replaced = type_of(call.other);
  const bool is_database = type && inodes_[*find(call.path)].is_database();
  if (call.kind != Kind::commit && has_interrupted_commit(call.path)) return false;
  if (call.has_two_names() && has_interrupted_commit(call.other)) return false;
  switch (call.kind) {
    case Kind::open:
    case Kind::replace:
      return type == FileType::file && !is_database;
    case Kind::commit:
      return is_database && !inodes_[*find(call.path)].may_be_absent;
    case Kind::link:
      return type == FileType::file && !is_database && !replaced;
    case Kind::rename:
      if (!type || is_within(call.other, call.path)) return false;
      return !replaced ||
             ((type == FileType::directory) == (replaced == FileType::directory) && is_empty(call.other));
    case Kind::unlink:
      return type && type != FileType::directory;
    case Kind::rmdir:
      return type == FileType::directory && is_empty(call.path);
    case Kind::chmod:  // an earlier one with an unknown outcome could still follow it
      return type && type != FileType::symlink && inodes_[*find(call.path)].modes.size() == 1;
    default:
      return !type && has_parent(call.path);
  }
}

void FileModel::apply(const FileCall& call, bool is_certain) {
  if (call.kind == Kind::open) return;
  if (call.kind == Kind::replace || call.kind == Kind::commit) {
    Inode& inode = inodes_[*find(call.path)];
    if (is_certain && call.kind == Kind::commit) inode.contents.clear();
    inode.contents.insert(call.data);
    return;
  }
  if (call.kind == Kind::create_database) {
    inodes_.push_back({FileType::file, {0644}, {call.data}, !is_certain});
    if (!is_certain) inodes_.back().contents.insert({"", kDatabaseContent});
  }
  if (call.kind == Kind::chmod) {
    Inode& inode = inodes_[*find(call.path)];
    if (is_certain && !inode.may_be_absent) inode.modes.clear();
    inode.modes.insert(call.mode);
    return;
  }
  if (call.kind == Kind::create) inodes_.push_back({FileType::file, {call.mode}, {""}, true});
  if (call.kind == Kind::mkdir) inodes_.push_back({FileType::directory, {call.mode}});
  if (call.kind == Kind::symlink) inodes_.push_back({FileType::symlink, {0}, {call.other}});
  const std::vector<Names> before = states_;
  for (Names& names : states_) {
    if (call.kind == Kind::rename)
      rename(names, call.path, call.other);
    else if (call.kind == Kind::link)
      names[call.other] = names[call.path];
    else if (call.kind == Kind::unlink || call.kind == Kind::rmdir)
      names.erase(call.path);
    else
      names[call.path] = inodes_.size() - 1;
  }
  if (!is_certain) states_.insert(states_.end(), before.begin(), before.end());
}

// That needs a database in the directory, because a database moves later than the directories.
void FileModel::allow_empty_directories(const FileCall& rename) {
  const auto is_moved_database = [&](const auto& name) {
    return name.first.starts_with(rename.path + '/') && inodes_[name.second].is_database();
  };
  for (const Names& before : std::vector<Names>(states_)) {
    if (std::ranges::none_of(before, is_moved_database)) continue;
    meet_limit("a directory that was being renamed can leave empty directories under its other name");
    Names both = before;
    for (const auto& [path, number] : before) {
      if (!is_within(path, rename.path) || inodes_[number].type != FileType::directory) continue;
      inodes_.push_back(Inode(inodes_[number]));
      both[rename.other + path.substr(rename.path.size())] = inodes_.size() - 1;
    }
    states_.push_back(both);
  }
}

bool FileModel::give_up(const std::string& path) {
  std::vector<Names> states;
  for (Names names : states_) {
    const auto name = names.extract(path);
    if (name.empty() || inodes_[name.mapped()].may_be_torn || inodes_[name.mapped()].may_be_absent)
      states.push_back(names);
  }
  if (states.empty()) return false;
  states_ = std::move(states);
  return true;
}

std::optional<std::size_t> FileModel::find(const std::string& path) const {
  const auto found = names().find(path);
  return found != names().end() ? std::optional(found->second) : std::nullopt;
}

bool FileModel::may_be_removed(std::size_t number) const {
  return std::ranges::any_of(states_, [number](const Names& names) {
    return std::ranges::count(names, number, &Names::value_type::second) == 0;
  });
}

bool FileModel::is_removed(std::size_t number) const {
  return std::ranges::all_of(states_, [number](const Names& names) {
    return std::ranges::count(names, number, &Names::value_type::second) == 0;
  });
}

// True if the states agree on `path`, and on everything above and below it.
bool FileModel::is_certain(const std::string& path) const {
  const auto related = [&](Names names) {
    std::erase_if(names, [&](const auto& name) {
      return !is_within(name.first, path) && !is_within(path, name.first);
    });
    return names;
  };
  return std::ranges::all_of(states_, [&](const Names& one) { return related(one) == related(names()); });
}

// A database and its side files must stay together until a connection has recovered it.
bool FileModel::has_interrupted_commit(const std::string& path) const {
  const bool has_one = std::ranges::any_of(names(), [&](const auto& name) {
    const Inode& inode = inodes_[name.second];
    return is_within(name.first, path) && inode.is_database() && inode.contents.size() > 1;
  });
  if (has_one) meet_limit("A program that was killed leaves a `-wal` with commits");
  return has_one;
}

bool FileModel::is_empty(const std::string& directory) const {
  const auto next = names().lower_bound(directory + '/');
  return next == names().end() || !is_within(next->first, directory);
}

std::optional<FileType> FileModel::type_of(const std::string& path) const {
  const auto number = find(path);
  return number ? std::optional(inodes_[*number].type) : std::nullopt;
}

bool FileModel::has_parent(const std::string& path) const {
  const std::size_t slash = path.rfind('/');
  return slash == std::string::npos || type_of(path.substr(0, slash)) == FileType::directory;
}

}  // namespace sluice::sim
