#include "server/forwarding/file_receiver.h"

#include "base/check.h"
#include "base/log.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::server {

int FileReceiver::run(const replication::ForwardingPeer* peer, const replication::NameRequest& request,
                      ByteView payload, storage::MountAccess& access) {
  CHECK(request.operation == replication::NameRequest::Operation::write ||
        request.operation == replication::NameRequest::Operation::refresh);
  if (request.operation == replication::NameRequest::Operation::write) {
    if (const Result<void> written = write({peer, request.version.digest}, request, payload, access);
        written.has_error()) {
      const Errc why = written.error().code;
      if (why == Errc::not_found || why == Errc::position) return why == Errc::position ? ESTALE : ENOENT;
      LOG_WARN("{}: cannot store the content from {}: {}", request.path, peer->name(),
               written.error().message);
      return why == Errc::no_space ? ENOSPC : EIO;
    }
    if (request.offset + payload.size() < request.version.size) return 0;
  }
  // A client's fsync needs this node's disk in every mode, and its close only as a part of the quorum.
  const bool is_fsync =
      request.is_synced && request.operation == replication::NameRequest::Operation::refresh;
  const bool needs_quorum = request.is_synced && quorum_ != nullptr && quorum_->needs_quorum(request.path);
  if (!is_fsync && !needs_quorum) return 0;
  const storage::Manifest::Cursor end = store_.manifest().end();
  if (store_.manifest_file().sync().has_error()) return ETIMEDOUT;
  if (!needs_quorum) return 0;
  const Result<void> confirmed = quorum_->wait_for_manifest(end, quorum_->needed(request.path));
  return confirmed.has_value() ? 0 : confirmed.error().code == Errc::cancelled ? ENOTCONN : ETIMEDOUT;
}

Result<void> FileReceiver::write(const Key& key, const replication::NameRequest& request, ByteView payload,
                                 storage::MountAccess& access) {
  CHECK(request.base_size <= request.offset && request.offset <= request.version.size);  // the decoder checks
  storage::FileTable& table = store_.files();
  const storage::FileVersion& version = request.version;
  std::optional<storage::StagedFile> staged;
  if (request.offset == request.base_size) {
    const storage::FileTable::View present = table.find(version.id);
    if (present.file == nullptr) return make_error(Errc::not_found, "the file has been removed");
    if (request.base_size != 0 &&
        (present.version.generation != version.generation || present.version.size != request.base_size))
      return make_error(Errc::position, "the file has changed");
    staged.emplace(table, store_.fs(), table.temporary_path(),
                   request.base_size != 0 ? present : storage::FileTable::View());
  } else {
    MutexLock lock(mutex_);
    auto [it, end] = unfinished_.equal_range(key);
    while (it != end && (it->second.size() != request.offset || it->second.base_size() != request.base_size))
      ++it;
    if (it == end) return make_error(Errc::protocol, "a piece has arrived out of order");
    staged.emplace(std::move(unfinished_.extract(it).mapped()));
  }
  Result<void> stored = request.offset == request.base_size ? staged->open(version.size) : Result<void>();
  if (stored.has_value()) stored = staged->append(payload);
  if (stored.has_value() && staged->size() < version.size) {
    MutexLock lock(mutex_);
    unfinished_.emplace(key, std::move(*staged));
    return {};
  }
  if (stored.has_value()) stored = staged->check(version);
  if (stored.has_value() && request.base_size == 0)
    stored = storage::sync_paths(store_.fs(), {staged->path()}, store_.data_dir());
  if (stored.has_value()) return recorder_.replace(version, staged->finish(), {store_, &access});
  staged->discard();
  if (stored.error().code == Errc::corrupt && request.base_size != 0)
    return make_error(Errc::position, "the file has changed");
  return stored;
}

void FileReceiver::disconnected(const replication::ForwardingPeer* peer) {
  MutexLock lock(mutex_);
  const auto is_dropped = [peer](const auto& entry) { return peer == nullptr || entry.first.first == peer; };
  for (auto& entry : unfinished_)
    if (is_dropped(entry)) entry.second.discard();
  std::erase_if(unfinished_, is_dropped);
}

}  // namespace sluice::server
