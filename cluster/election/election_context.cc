#include "cluster/election/election_context.h"

namespace sluice::cluster {

bool ElectionContext::must_yield(MonotonicTime deadline) const {
  const DiskHealth disk = role.disk_health();
  if (disk.state == DiskHealth::State::healthy) return false;
  const bool uses_quorum = options.rules.copies != 1;
  // On a full disk, asynchronous commits can wait in the WAL for space in the log. A failover would lose
  // them.
  if (disk.state == DiskHealth::State::full && (!uses_quorum || options.rules.has_async)) return false;

  const std::vector<Member> members = status.snapshot(keeper, tasks.clock()).members;
  std::vector<Eligibility> answers(members.size(), Eligibility::none);
  std::vector<std::unique_ptr<Tasks::Task>> requests;
  for (std::size_t i = 0; i < members.size(); ++i) {
    if (members[i].id == node_id()) continue;
    requests.push_back(
        tasks.start("ask-eligibility", [&, i] { answers[i] = role.ask_eligibility(members[i], deadline); }));
  }
  requests.clear();  // joins the threads, which return by the deadline

  unsigned eligible = 0;
  bool is_one_in_sync = false;
  for (std::size_t i = 0; i < members.size(); ++i) {
    if (answers[i] == Eligibility::none) continue;
    ++eligible;
    is_one_in_sync |= members[i].in_sync;
  }
  const unsigned all = std::max(options.rules.members, static_cast<unsigned>(members.size()));
  const bool can_elect = uses_quorum ? eligible >= std::max(answers_needed(all, options.rules),
                                                            copies_needed(all, options.rules))
                                     : is_one_in_sync;
  if (!can_elect || std::ranges::count(answers, Eligibility::candidate) == 0) return false;
  LOG_ERROR("{}; giving up the lease, so that another member can lead", disk.problem);
  return true;
}

}  // namespace sluice::cluster
