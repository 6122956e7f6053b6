#include "server/forwarding/name_changer.h"

#include <linux/fs.h>

#include <thread>

#include "storage/forwarding/acting_user.h"
#include "storage/manifest/manifest.h"

namespace sluice::server {
namespace {

using replication::NameRequest;
using storage::EntryType;

constexpr auto kCheckpointWait = std::chrono::seconds(5);

/// An int result is 0 or an errno.
class NameChanger {
 public:
  NameChanger(const storage::ForwardedWriterParts& parts, int root) : parts_(parts), root_(root) {}

  int run(const NameRequest& request) {
    switch (request.operation) {
      case NameRequest::Operation::mkdir:
        return make_directory(request);
      case NameRequest::Operation::rmdir:
        return as_client(request, [&] { return confined::remove_directory(at(request.path)); });
      case NameRequest::Operation::unlink:
        return unlink(request);
      case NameRequest::Operation::rename:
        return rename(request);
    }
    return EINVAL;
  }

 private:
  confined::Path at(const std::string& path) const { return {root_, path}; }
  EntryType type_of(const std::string& path) const { return parts_.store.manifest().find(path).type; }
  bool exists(const std::string& path) const {
    struct stat st {};
    return confined::stat(at(path), st) == 0;
  }

  int as_client(const NameRequest& request, FunctionRef<int()> change) const {
    std::vector<std::string> paths{request.path};
    if (request.operation == NameRequest::Operation::rename) paths.push_back(request.new_path);
    const storage::ActingUser client(parts_.store, request.uid, request.gid, paths);
    return change();
  }

  int make_directory(const NameRequest& request) const {
    int err = as_client(request, [&] { return confined::make_directory(at(request.path), request.mode); });
    struct stat st {};
    if (err == 0) err = confined::stat(at(request.path), st);
    if (err != 0) return err;
    return confined::chmod(at(request.path), request.mode | (st.st_mode & S_ISGID));  // overrides the umask
  }

  int unlink(const NameRequest& request) const {
    const EntryType type = type_of(request.path);
    if (type == EntryType::absent) return ENOENT;
    const int err = as_client(request, [&] { return confined::unlink(at(request.path)); });
    if (err == 0 && type == EntryType::database) remove_side_files(request);
    return err;
  }

  // A replica ignores its clients' unlink of these files, so the primary removes them, unless a new database
  // has taken the name. A file that the client may not remove stays.
  void remove_side_files(const NameRequest& request) const {
    const std::string& database = request.path;
    const storage::ActingUser client(parts_.store, request.uid, request.gid, {database});
    for (const char* suffix : {"-wal", "-shm", "-journal"})
      if (!exists(database)) (void)confined::unlink(at(database + suffix));
  }

  int rename(const NameRequest& request) const {
    const EntryType type = type_of(request.path);
    if (type == EntryType::absent) return ENOENT;
    if (type_of(request.new_path) == EntryType::absent && is_local_content(request.new_path)) return EEXIST;
    std::unique_ptr<storage::ForwardedWriter> writer;
    if (type == EntryType::database && exists(request.path + "-wal")) {
      writer = storage::make_forwarded_writer(parts_, request.path);
      if (!move_wal_into_file(*writer)) return EBUSY;
    }
    const unsigned flags = request.no_replace ? RENAME_NOREPLACE : 0;
    const bool takes_new_name = type == EntryType::database && type_of(request.new_path) != type;
    const int err = as_client(request, [&] {
      const int refused = takes_new_name ? storage::check_side_files(root_, request.new_path) : 0;
      return refused != 0 ? refused : confined::rename(at(request.path), at(request.new_path), flags);
    });
    writer.reset();
    if (err == 0 && type == EntryType::database) remove_side_files(request);
    return err;
  }

  bool is_local_content(const std::string& path) const {
    struct stat st {};
    return confined::stat(at(path), st) == 0 && st.st_size != 0;
  }

  // The writer keeps its locks, so the file alone stays complete.
  static bool move_wal_into_file(storage::ForwardedWriter& writer) {
    const MonotonicTime deadline = deadline_in(kCheckpointWait);
    if (writer.lock(deadline).has_error()) return false;
    while (!writer.checkpoint()) {
      if (monotonic_now() >= deadline) return false;
      std::this_thread::sleep_for(std::chrono::milliseconds(10));  // SQLite does not signal a reader's end
    }
    return true;
  }

  const storage::ForwardedWriterParts& parts_;
  const int root_;
};

}  // namespace

replication::NameReply change_name(const storage::ForwardedWriterParts& parts, const NameRequest& request) {
  const bool renames = request.operation == NameRequest::Operation::rename;
  if (storage::check_database_name(request.path).has_error() ||
      (renames && storage::check_database_name(request.new_path).has_error()))
    return {request.serial, EINVAL};
  const auto root = parts.access.open_root();
  if (root.has_error()) return {request.serial, EIO};
  replication::NameReply reply{request.serial, NameChanger(parts, root->get()).run(request)};
  // The reply follows the syncs, and names the state that the replica has to wait for.
  for (const std::string& path : {request.path, request.new_path}) {
    const Result<void> captured = path.empty() ? Result<void>() : parts.capture(path);
    if (reply.error == 0 && captured.has_error() && captured.error().code != Errc::not_found)
      reply.error = EIO;
  }
  if (const auto target = renames ? parts.store.find(request.new_path) : nullptr;
      target && !target->deleted())
    reply.txid = target->pos().txid;
  reply.manifest = parts.store.manifest().version().sequence;
  return reply;
}

}  // namespace sluice::server
