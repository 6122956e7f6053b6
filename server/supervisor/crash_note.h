// systemd does not tell the process that it starts how the one before ended. One that crashes says so itself:
// the requests that it was serving may be why (restart::InFlight::kMaxDeaths).
#pragma once

namespace sluice::server {

/// From now on a crash of this process is noted in the hot restart state. Once, on the main thread.
void note_crashes(int hot_restart_state);

}  // namespace sluice::server
