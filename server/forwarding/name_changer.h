#pragma once

#include "replication/wire/frames.h"
#include "storage/forwarded_commits/forwarded_writer.h"
#include "storage/tree/manifest_recorder.h"

namespace sluice::server {

/// Carries out a replica's NameRequest in the primary's mount, with the rights of the replica's client. Local
/// files of the primary are out of reach. Blocks; calls must not overlap.
replication::NameReply change_name(const storage::ForwardedWriterParts& parts,
                                   const storage::ManifestRecorder& recorder,
                                   const replication::NameRequest& request);

}  // namespace sluice::server
