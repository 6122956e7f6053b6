// systemd does not tell a worker how its predecessor exited, so a crashing worker records the crash itself. A
// request in flight may be the cause (restart::InFlight::kMaxDeaths).
#pragma once

namespace sluice::server {

/// Installs signal handlers that record a crash in the hot restart state. Call once, on the main thread.
void record_crashes(int hot_restart_state);

}  // namespace sluice::server
