#include "backup/restore/holding_store.h"

#include <algorithm>

#include "backup/archive/archive.h"
#include "base/parallel.h"

namespace sluice::backup {
namespace {

/// The uploads that lead from the last lasting point to `moment`.
Result<std::vector<ObjectInfo>> list_passing_uploads(
    ObjectStore& store, const History& history, const Moment& moment,
    const std::function<bool(const std::string&)>& is_wanted) {
  const auto base = std::ranges::find_last_if(history.points, [&](const RestorePoint& one) {
    return one.number <= moment.number() && history.is_lasting(one);
  });
  std::vector<std::tuple<std::string, Txid, Txid>> changes;
  for (const auto& [name, version] : moment.versions()) {
    const std::uint64_t from = base.empty() ? 0 : history.version_at(base.front(), name).id;
    if (!name.empty() && from < version.id && is_wanted(name)) changes.emplace_back(name, from, version.id);
  }
  std::vector<std::vector<ObjectInfo>> found(changes.size());
  TRY(for_each_request(changes.size(), [&](std::size_t i) -> Result<void> {
    const auto& [name, from, to] = changes[i];
    const Archive archive(store, name);
    TRY_ASSIGN(const Catalog later, empty_if_missing(archive.list_uploads_after(from)));
    for (const Object& upload : later.level(0))
      if (upload.max <= to) found[i].push_back({archive.key(upload), upload.size, upload.stored_ms});
    return {};
  }));
  std::vector<ObjectInfo> uploads;
  for (const std::vector<ObjectInfo>& some : found) uploads.insert(uploads.end(), some.begin(), some.end());
  return uploads;
}

Result<Bytes> download_object(ObjectStore& store, const ObjectInfo& object) {
  Bytes content(object.size);
  for (std::size_t at = 0; at < content.size(); at += ObjectStore::kMaxReadBytes)
    TRY(store.read(object.key, at,
                   ByteSpan(content).subspan(at, std::min(content.size() - at, ObjectStore::kMaxReadBytes))));
  return content;
}

}  // namespace

Result<void> HoldingStore::hold(const History& history, const Moment& moment,
                                const std::function<bool(const std::string&)>& is_wanted) {
  {
    const MutexLock lock(mutex_);
    held_.clear();
  }
  if (!moment.is_restore_point()) return {};
  TRY_ASSIGN(std::vector<ObjectInfo> uploads, list_passing_uploads(*store_, history, moment, is_wanted));
  std::ranges::sort(uploads, {}, &ObjectInfo::size);
  std::size_t fitting = 0;
  for (std::uint64_t bytes = 0; fitting < uploads.size(); ++fitting) {
    bytes += uploads[fitting].size;
    if (bytes > kMaxHeldBytes) break;
  }
  holds_all_ = fitting == uploads.size();
  return for_each_request(fitting, [&](std::size_t i) -> Result<void> {
    // The restore reports a damaged object, if it needs it.
    TRY_ASSIGN(std::optional<Bytes> content, if_intact(download_object(*store_, uploads[i])));
    const MutexLock lock(mutex_);
    if (content) held_.emplace(uploads[i].key, Held{uploads[i], std::move(*content)});
    return {};
  });
}

Result<std::vector<ObjectInfo>> HoldingStore::list(const std::string& directory, const std::string& after) {
  TRY_ASSIGN(std::vector<ObjectInfo> objects, store_->list(directory, after));
  const MutexLock lock(mutex_);
  std::erase_if(objects,
                [this](const ObjectInfo& object) REQUIRES(mutex_) { return held_.contains(object.key); });
  for (auto it = held_.lower_bound(directory); it != held_.end() && it->first.starts_with(directory); ++it)
    if (it->first > after) objects.push_back(it->second.info);
  return objects;
}

Result<std::size_t> HoldingStore::read_some(const std::string& key, std::uint64_t offset, ByteSpan out) {
  {
    const MutexLock lock(mutex_);
    if (const auto held = held_.find(key); held != held_.end()) {
      const ByteView content = held->second.content;
      const ByteView rest = content.subspan(std::min<std::size_t>(offset, content.size()));
      const std::size_t size = std::min(rest.size(), out.size());
      std::ranges::copy(rest.first(size), out.begin());
      return size;
    }
  }
  return store_->read_some(key, offset, out);
}

}  // namespace sluice::backup
