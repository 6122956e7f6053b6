#include "volumes/life_cycle.h"

#include "base/os.h"
#include "net/json_text.h"

namespace sluice::volumes {

NodeReport parse_node_report(const std::string& status) {
  const boost::json::value root = net::parse_json(status);
  const auto field = [&root](const char* pointer) { return net::json_text(root, pointer); };
  const pid_t process = parse_integer<pid_t>(field("/process")).value_or(0);
  const auto report = [process](NodeState state, std::string reason) {
    return NodeReport{state, std::move(reason), process};
  };
  if (process == 0) return report(NodeState::silent, "its node does not answer yet");
  const std::string election = field("/election/state");
  const std::string store_error = field("/election/store_error");
  const std::string reason = store_error.empty() ? field("/election/waits_for") : store_error;
  if (!field("/overlap").empty()) return report(NodeState::fenced, field("/overlap"));
  if (election == "fenced") return report(NodeState::fenced, reason);
  if (election == "in use" && store_error.empty()) return report(NodeState::held_elsewhere, reason);
  if (root.as_object().contains("recovery_failing"))
    return report(NodeState::restore_failing, reason.empty() ? "its download is failing" : reason);
  if (const std::string pending = field("/pending_databases"); !pending.empty())
    return report(NodeState::waiting, "downloading " + pending + " database(s)");
  if (election == "leading" && field("/role") == "primary") return report(NodeState::ready, "in use");
  return report(NodeState::waiting, reason.empty() ? "the election is " + election : reason);
}

Action next_action(const Situation& s) {
  using enum Action;
  const bool is_wanted = s.demand == Demand::container;
  const bool must_end = s.demand == Demand::removal || (s.has_other_bucket && !is_wanted);
  switch (s.node) {
    case NodeState::absent:
      return is_wanted || (s.demand != Demand::removal && (s.owes_upload || s.has_other_bucket)) ? start
                                                                                                 : wait;
    case NodeState::silent:
      return wait;
    case NodeState::waiting:  // a download goes on, so that the engine's next attempt finds the data
      return must_end ? stop : wait;
    case NodeState::restore_failing:  // it must not keep the volume from the other machines
      return must_end || (!is_wanted && !s.owes_upload) ? stop : wait;
    case NodeState::held_elsewhere:
      return is_wanted ? wait : stop;
    case NodeState::ready:
      if (is_wanted || (s.demand == Demand::recent && !must_end)) return wait;
      return s.has_other_bucket ? stop : upload_and_stop;
    case NodeState::fenced:
      return stop;
    case NodeState::stopping:
      return is_wanted && s.stop_is_in_the_way ? kill : wait;
  }
  return wait;
}

}  // namespace sluice::volumes
