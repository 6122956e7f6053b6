#pragma once

#include <atomic>

#include "storage/replica/forwarding_database.h"
#include "storage/replica/replica.h"

namespace sluice::server {

/// Write forwarding's access to a replica's databases, which exist for a shorter time than it does.
/// Thread-safe.
class ReplicaDatabases {
 public:
  explicit ReplicaDatabases(storage::Store& store) : store_(store) {}

  /// Both must stay valid until stop().
  void serve(storage::Replica& replica, storage::MountAccess& access) {
    access_ = &access;
    replica_ = &replica;
  }
  void stop() { replica_ = nullptr; }

  bool is_serving() const { return replica_ != nullptr; }
  storage::Store& store() const { return store_; }
  /// nullptr before serve().
  storage::MountAccess* access() const { return access_; }

  /// These two return nullptr unless the database is open. They do not block.
  std::shared_ptr<storage::ReplicaDatabase> find(const std::string& name) const {
    const storage::Replica* const replica = replica_;
    return replica != nullptr ? replica->find_open(name) : nullptr;
  }
  std::shared_ptr<storage::ForwardingDatabase> find_forwarding(const std::string& name) const {
    return std::dynamic_pointer_cast<storage::ForwardingDatabase>(find(name));
  }
  /// Tries to open a database that a client's lock has kept closed. Blocks on the disk.
  void try_open(const std::string& name) const {
    if (storage::Replica* const replica = replica_)
      ignore_error(replica->database(name), "the replica tries again later");
  }

  /// The position that clients see; Pos{} if the database is deleted or not open.
  Pos position(const std::string& name) const {
    const auto database = find(name);
    const Pos applied = database != nullptr ? database->applied() : Pos{};
    return applied.checksum == kEmptyChecksum ? Pos{} : applied;
  }
  bool is_logged(const std::string& name) const { return store_.is_logged(name); }
  /// True if the file `name` is missing or has no bytes.
  bool is_empty(const std::string& name) const {
    struct stat st{};
    return confined::stat_regular(store_.locate(name), st) != 0 || st.st_size == 0;
  }
  /// True if the manifest lists the directory of `name`. Otherwise the primary cannot create the file.
  bool has_replicated_directory(const std::string& name) const;
  /// True if SQLite could take the journal of `name` for a hot one.
  bool has_journal_content(const std::string& name) const;

 private:
  storage::Store& store_;
  std::atomic<storage::MountAccess*> access_{nullptr};
  std::atomic<storage::Replica*> replica_{nullptr};
};

}  // namespace sluice::server
