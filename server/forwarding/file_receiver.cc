#include "server/forwarding/file_receiver.h"

#include <fcntl.h>
#include <sys/file.h>

#include "base/check.h"
#include "base/log.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::server {

// A new version can get a new inode, on which a second client could then take the same lock.
static bool has_exclusive_lock(storage::Store& store, std::uint64_t id) {
  const std::vector<std::string> names = store.files().find(id).names;
  UniqueFd file;
  if (names.empty() || confined::open_regular(store.locate(names.front()), O_RDONLY, 0, file) != 0)
    return false;
  struct flock range{};
  range.l_type = F_RDLCK;
  if (::fcntl(file.get(), F_OFD_GETLK, &range) == 0 && range.l_type != F_UNLCK) return true;
  return ::flock(file.get(), LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK;
}

FileAnswer FileReceiver::run(const replication::ForwardingPeer* peer, const replication::NameRequest& request,
                             ByteView payload, storage::MountAccess& access) {
  if (request.operation == replication::NameRequest::Operation::find)
    return store_.files().find(request.version.id).file != nullptr ? FileAnswer::ok : FileAnswer::removed;
  CHECK(request.operation == replication::NameRequest::Operation::write ||
        request.operation == replication::NameRequest::Operation::refresh);
  if (request.operation == replication::NameRequest::Operation::write) {
    if (const Result<void> written = write({peer, request.piece.transfer}, request, payload, access);
        written.has_error()) {
      const Errc why = written.error().code;
      if (why == Errc::not_found) return FileAnswer::removed;
      if (why == Errc::position) return FileAnswer::other_base;
      LOG_WARN("{}: cannot store the content from {}: {}", request.path, peer->name(),
               written.error().message);
      return why == Errc::no_space ? FileAnswer::no_space : FileAnswer::failed;
    }
    if (!request.piece.is_last) return FileAnswer::ok;
  }
  // A client's fsync needs this node's disk in every mode, and its close only as a part of the quorum.
  const bool is_fsync =
      request.is_synced && request.operation == replication::NameRequest::Operation::refresh;
  const bool needs_quorum = (is_fsync || (request.is_synced && holds_closes_)) && quorum_ != nullptr &&
                            quorum_->needs_quorum(request.path);
  if (!is_fsync && !needs_quorum) return FileAnswer::ok;
  const storage::Manifest::Cursor end = store_.manifest().end();
  if (store_.manifest_file().sync().has_error()) return FileAnswer::not_durable;
  if (!needs_quorum) return FileAnswer::ok;
  const Result<void> confirmed = quorum_->wait_for_manifest(end, quorum_->needed(request.path));
  if (confirmed.has_value()) return FileAnswer::ok;
  return confirmed.error().code == Errc::cancelled ? FileAnswer::not_primary : FileAnswer::not_durable;
}

Result<void> FileReceiver::write(const Key& key, const replication::NameRequest& request, ByteView payload,
                                 storage::MountAccess& access) {
  const replication::FilePiece& piece = request.piece;
  CHECK(piece.zeros <= piece.offset && piece.offset <= request.version.size);  // the decoder checks
  storage::FileTable& table = store_.files();
  std::optional<storage::StagedFile> staged;
  if (MutexLock lock(mutex_); auto begun = unfinished_.extract(key))
    staged.emplace(std::move(begun.mapped()));
  Result<void> stored;
  if (!staged) {
    const storage::FileTable::View present = table.find(request.version.id);
    if (present.file == nullptr) return make_error(Errc::not_found, "the file has been removed");
    if (piece.base_tag != 0 && (present.version.base_tag() != piece.base_tag || present.content == nullptr))
      return make_error(Errc::position, "the file has changed");
    staged.emplace(table, store_.fs(), table.temporary_path(), request.version,
                   piece.base_tag != 0 ? present.revision() : storage::Revision());
    stored = staged->open();
  }
  if (staged->version() != request.version || payload.size() > request.version.size - piece.offset)
    stored = make_error(Errc::protocol, "a piece does not fit its file");
  if (stored.has_value()) stored = staged->clear({piece.offset - piece.zeros, piece.offset});
  if (stored.has_value() && !payload.empty()) stored = staged->write(piece.offset, payload);
  if (stored.has_value() && !piece.is_last) {
    MutexLock lock(mutex_);
    unfinished_.emplace(key, std::move(*staged));
    return {};
  }
  if (stored.has_value()) stored = staged->check();
  if (stored.has_value() && staged->is_whole())
    stored = storage::sync_paths(store_.fs(), {staged->path()}, store_.data_dir());
  if (stored.has_value() && has_exclusive_lock(store_, request.version.id))
    stored = make_error(Errc::position, "a program on the primary has locked the file");
  if (stored.has_value())
    return recorder_.replace(request.version, staged->finish(), {store_, &access}, piece.base_tag);
  staged->discard();
  if (stored.error().code == Errc::corrupt && piece.base_tag != 0)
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
