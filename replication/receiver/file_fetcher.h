// Fetches the versions of ordinary files that a replica lacks, and applies each manifest update once it has
// them (I18, decision 0030).
//
// An update does not wait for a version whose transfer has failed. The replica keeps its former entry for
// that, and fetches it in the *background*: one small piece at a time, so that commits get past.
#pragma once

#include <deque>
#include <map>

#include "replication/receiver/file_transfer.h"
#include "replication/tokens/forwarding_peer.h"
#include "storage/replica/replica.h"
#include "storage/store.h"

namespace sluice::replication {

/// Serves one connection. Not thread-safe; its functions block on the disk.
class FileFetcher {
 public:
  using Done = std::function<void(const Result<void>&)>;

  FileFetcher(storage::Replica& replica, PeerPtr upstream)
      : replica_(replica), store_(*replica.store()), upstream_(std::move(upstream)) {}

  /// Calls `done` once the update is applied. `may_wait`: the sender holds back later change sets until then.
  /// Errc::protocol if the previous update is still waiting.
  Result<void> apply(storage::ManifestUpdate update, Epoch epoch, bool may_wait, Done done);
  /// Errc::protocol if `data` does not answer the oldest request.
  Result<void> received(const FileData& data, ByteView payload);
  /// Begins the next background transfer if a failed one is due.
  void retry() { pump(); }

 private:
  struct Transfer {
    enum class State { running, complete, failed };
    FileTransfer file;
    State state = State::running;
    storage::ContentPtr content{};
  };
  using TransferPtr = std::shared_ptr<Transfer>;
  struct Request {
    TransferPtr transfer;
    FileRequest sent;
  };
  struct Waiting {
    storage::ManifestUpdate update;
    Done done;
    std::map<std::string, TransferPtr> transfers{};  ///< by path; hard links share one
    std::size_t unfinished = 0;
  };
  struct Wanted {
    storage::ManifestEntry entry;
    MonotonicTime due{};
    Duration pause{};  ///< after the last failure
  };

  storage::ContentPtr find_locally(const std::string& path, const storage::FileVersion& version) const;
  TransferPtr make_transfer(const std::string& path, const storage::FileVersion& version,
                            std::string staged_path);
  std::string staged_path_of(const storage::FileVersion& version) const;
  void move_wanted(const storage::DirectoryMove& move);
  /// Replaces the entry of `path` in `update` by the one that this node has.
  void keep_own_entry(storage::ManifestUpdate& update, const std::string& path) const;
  void pump();
  /// Returns false if the window is full.
  bool request_pieces(const TransferPtr& transfer, std::uint64_t window_bytes);
  void fail(const TransferPtr& transfer, const Error& error);
  void end(const TransferPtr& transfer, Transfer::State state);
  void postpone(const std::string& path, const storage::ManifestEntry& entry);
  void apply_waiting();
  void begin_background();
  void apply_background();
  Result<void> apply_now(const storage::ManifestUpdate& update);
  void remove_unused_staged_files() const;

  storage::Replica& replica_;
  storage::Store& store_;
  const PeerPtr upstream_;
  Epoch epoch_;
  storage::ManifestVersion version_;  ///< of the last applied update
  std::optional<Waiting> waiting_;
  std::deque<TransferPtr> unrequested_;  ///< those of waiting_ that may have more to request
  std::deque<Request> requests_;
  std::uint64_t requested_bytes_ = 0;
  std::map<std::string, Wanted> wanted_;  ///< the latest entries that this node lacks
  TransferPtr background_;
};

}  // namespace sluice::replication
