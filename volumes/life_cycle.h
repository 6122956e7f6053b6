// What the service does next with a volume's node (decision 0052). The functions are pure.
#pragma once

#include <sys/types.h>

#include <string>

namespace sluice::volumes {

enum class NodeState {
  absent,           ///< it has no process
  silent,           ///< it has a process that does not answer yet
  waiting,          ///< for the bucket or for its download
  restore_failing,  ///< its download fails, as on a full disk
  held_elsewhere,   ///< another machine has the volume
  ready,            ///< it leads, and has all its data
  fenced,           ///< another machine has taken the volume from its containers
  stopping,         ///< it has been told to stop
};

struct NodeReport {
  NodeState state = NodeState::silent;
  std::string reason;  ///< for people
  pid_t process = 0;   ///< of the worker; 0 unless it has answered
};
/// `status` is the body of the node's answer to /v1/status, or empty if there was none.
NodeReport parse_node_report(const std::string& status);

enum class Demand {
  container,  ///< one has the volume, or waits for it
  recent,     ///< the last container has only just gone, and Docker may be about to mount the volume again
  none,
  removal,
};

struct Situation {
  NodeState node = NodeState::absent;
  Demand demand = Demand::none;
  bool owes_upload = false;         ///< the last node has not stopped cleanly
  bool has_other_bucket = false;    ///< the configuration names another bucket than the one with its backup
  bool stop_is_in_the_way = false;  ///< the stop waits for the bucket, which the next node would not need
};

enum class Action { wait, start, upload_and_stop, stop, kill };

Action next_action(const Situation& situation);

}  // namespace sluice::volumes
