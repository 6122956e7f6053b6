#pragma once

#include <functional>
#include <map>
#include <optional>

#include "base/mutex.h"
#include "base/watermark.h"
#include "fuse/observer.h"
#include "replication/tokens/forwarding_peer.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::server {

/// Sends a replica's changes of names to the primary, and waits until replication has
/// made them here. Thread-safe.
class NameForwarder final : public replication::ForwardingHandler {
 public:
  /// `position` returns a database's position as clients see it, or Pos{} if it does not exist.
  /// `on_changed` receives a watermark that covers a change, and may be empty.
  NameForwarder(storage::Store& store, std::function<Pos(const std::string&)> position,
                std::function<void(Watermark)> on_changed)
      : store_(store), position_(std::move(position)), on_changed_(std::move(on_changed)) {}

  /// See fuse::LockArbiter.
  bool forwards(const fuse::NameChange& change) const;
  /// ENOTCONN if there is no primary; EIO if the outcome is unknown, or if the change does not arrive here.
  int forward(const fuse::NameChange& change) EXCLUDES(mutex_);

  /// Sends one request, and waits for its reply. The error is ENOTCONN if the request was not carried out,
  /// and ECONNRESET if that is unknown.
  replication::NameReply ask(replication::NameRequest request, ByteView payload = {}) EXCLUDES(mutex_);
  /// Counts cancel_all(). Read it before a request, and pass it to await().
  std::uint64_t generation() EXCLUDES(mutex_);
  /// Waits for `has_arrived` for as long as files keep arriving, and returns its last result.
  bool await(std::uint64_t generation, FunctionRef<bool()> has_arrived) EXCLUDES(mutex_);
  /// Ends the calls that are waiting, so that the role can change.
  void cancel_all() EXCLUDES(mutex_);

  void connected(const replication::PeerPtr& peer) override EXCLUDES(mutex_);
  void received(const replication::PeerPtr& peer, const replication::Message& message,
                ByteView payload) override EXCLUDES(mutex_);
  void disconnected(const replication::PeerPtr& peer) override EXCLUDES(mutex_);

 private:
  bool may_be_ordinary_file(const std::string& path) const;
  bool is_side_file(const std::string& path) const;
  bool exists(const std::string& path) const;
  bool is_listed(const std::string& path) const;
  bool has_local_files(const std::string& directory) const;
  bool has_arrived(const fuse::NameChange& change, const replication::NameReply& reply) const;
  bool pause(std::uint64_t generation) EXCLUDES(mutex_);

  storage::Store& store_;
  const std::function<Pos(const std::string&)> position_;
  const std::function<void(Watermark)> on_changed_;
  std::atomic<std::uint64_t> file_pieces_{0};  ///< counts those that replication has received
  Mutex mutex_{"NameForwarder"};
  CondVar changed_;
  replication::PeerPtr primary_ GUARDED_BY(mutex_);
  /// The connection is about to end, which would leave the outcome of a further request unknown.
  bool is_primary_leaving_ GUARDED_BY(mutex_) = false;
  std::uint64_t generation_ GUARDED_BY(mutex_) = 0;
  std::uint64_t last_serial_ GUARDED_BY(mutex_) = 0;
  std::map<std::uint64_t, std::optional<replication::NameReply>> replies_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
