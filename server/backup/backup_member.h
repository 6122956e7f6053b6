#pragma once

#include <atomic>
#include <map>
#include <memory>

#include "backup/upload/upload_waiters.h"
#include "base/scheduler.h"
#include "replication/sender/quorum.h"
#include "storage/store.h"

namespace sluice::server {

/// Lets one backup store count in a primary's quorum, as a member would (decision 0036). Thread-safe.
class BackupMember final : public backup::UploadWaiters {
 public:
  /// Asks the lease store, and returns true if this node still has its lease. Blocks.
  using ConfirmLease = std::function<bool()>;

  /// `store` outlives it. Each backup store has its own `id`. If `confirm_lease` is set, it is called after
  /// each upload, and the upload counts only if it returns true (I21).
  BackupMember(const storage::Store& store, std::shared_ptr<replication::Quorum> quorum, NodeId id,
               ConfirmLease confirm_lease)
      : store_(store), quorum_(std::move(quorum)), id_(id), confirm_lease_(std::move(confirm_lease)) {}

  bool awaits(const std::string& database) const override { return quorum_->needs_quorum(database); }
  void uploaded(const std::string& database, Txid txid) override EXCLUDES(mutex_);
  void uploaded_manifest(storage::Manifest::Cursor end) override EXCLUDES(mutex_);
  void uploading(const std::string& database, std::uint64_t bytes) override;
  /// The store has answered a request, so every wait gets another timeout, unless the lease is in doubt.
  void note_progress() {
    if (has_lease_) quorum_->note_file_progress(id_);
  }

 private:
  struct Uploads {
    std::map<std::string, Txid> databases;
    storage::Manifest::Cursor manifest_end = 0;
  };

  void acknowledge_soon() REQUIRES(mutex_);
  void confirm() EXCLUDES(mutex_);
  void acknowledge(const Uploads& uploads) REQUIRES(mutex_);
  bool has(const std::string& database, Txid txid) const REQUIRES(mutex_);
  void acknowledge_manifest() REQUIRES(mutex_);

  const storage::Store& store_;
  const std::shared_ptr<replication::Quorum> quorum_;
  const NodeId id_;
  const ConfirmLease confirm_lease_;
  std::atomic<bool> has_lease_{true};  ///< the last result of confirm_lease_
  Mutex mutex_{"BackupMember"};
  Uploads unconfirmed_ GUARDED_BY(mutex_);
  std::map<std::string, Txid> uploaded_ GUARDED_BY(mutex_);
  storage::Manifest::Cursor unacknowledged_end_ GUARDED_BY(mutex_) = 0;
  /// The backup has the renames up to this sequence number of the manifest.
  std::uint64_t renamed_sequence_ GUARDED_BY(mutex_) = store_.manifest().version().sequence;
  Scheduler confirmer_{"backup-lease", 1, [this](const std::string&) { confirm(); }};
};

}  // namespace sluice::server
