#pragma once

#include "fuse/capture/capture_pipeline.h"

namespace sluice::fuse {

/// At start-up, captures the commits that the previous process missed. A non-empty `rescan_reason` says why
/// the recorded position cannot be trusted, and forces a rescan. The caller makes the result durable.
Result<void> recover_database(CaptureContext& context, CapturePipeline& pipeline,
                              std::string_view rescan_reason);

}  // namespace sluice::fuse
