#pragma once

#include "storage/replica/checkpointer.h"

namespace sluice::storage {

/// Switches an open replica database between a private WAL and one that its clients share (decision 0029).
///
/// The WAL is shared if the header asks for WAL mode or is encrypted. After a change to rollback mode, it
/// stays shared until the last client has closed the file. The caller holds the apply mutex.
class WalSwitch {
 public:
  WalSwitch(ReplicaFiles& files, Checkpointer& checkpointer) : files_(files), checkpointer_(checkpointer) {}

  /// Call before a change of the content. `page_one` is its page 1, or empty if it keeps that page.
  /// Errc::busy, with nothing changed, if a reader is in the way.
  Result<void> prepare(ByteView page_one);
  /// Makes the switch that the logged content and the clients call for. Returns false if a switch is still to
  /// come. Logs errors.
  bool settle();
  /// Page 1 at the logged position; empty if it cannot be read.
  Bytes logged_page_one() const;

 private:
  Result<void> share_wal();
  Result<void> hide_wal();

  ReplicaFiles& files_;
  Checkpointer& checkpointer_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  const std::string& name_ = database_.name();
};

}  // namespace sluice::storage
