// systemd does not tell the process that it starts how the one before ended. One that crashes says so itself: the requests that it
// was serving may be why (takeover::InFlight::kMaxDeaths).
#pragma once

namespace sluice::server {

/// From now on a crash of this process is noted in the takeover state. Once, on the main thread.
void note_crashes(int takeover_state);

}  // namespace sluice::server
