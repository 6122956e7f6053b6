#include "cluster/election/catch_up_plan.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/check.h"
#include "cluster/election/member_url.h"

namespace sluice::cluster {
namespace {

const Holding* find(const Answer& answer, const std::string& database) {
  const auto found = answer.promise.databases.find(database);
  return found == answer.promise.databases.end() ? nullptr : &found->second;
}

Holding holding_of(const Answer& answer, const std::string& database) {
  const Holding* holding = find(answer, database);
  return holding != nullptr ? *holding : Holding{};
}

storage::Copy copy_of(const Answer& answer, const std::string& database) {
  const Promise& promise = answer.promise;
  const Holding* holding = find(answer, database);
  if (holding == nullptr) return {promise.lineage, promise.adopted, Txid(0)};
  return {promise.lineage, std::max(promise.adopted, holding->epoch), holding->pos.txid};
}

/// The latest elected epoch up to `epoch`, or 0. Only elections number their epochs in the order of time.
Epoch last_election(const storage::Lineage& lineage, Epoch epoch) {
  const storage::LineageEpoch* entry = lineage.at_or_before(epoch);
  if (entry == nullptr || entry->is_elected()) return epoch;
  while (entry != lineage.epochs.data())
    if ((--entry)->is_elected()) return entry->number;
  return Epoch(0);
}

/// The relation of the copy of `a` to that of `b`. An election has decided between diverged copies: the copy
/// that includes the starting content of the later elected epoch is ahead, even if it is the absence of the
/// database. So only static primaries can leave copies that compare as diverged.
storage::Relation relation(const Answer& a, const Answer& b, const std::string& database) {
  using storage::Relation;
  const storage::Copy mine = copy_of(a, database);
  const storage::Copy theirs = copy_of(b, database);
  const auto by_order = [](const auto& x, const auto& y) {
    return x == y ? Relation::same : x < y ? Relation::behind : Relation::ahead;
  };
  const Epoch my_election = last_election(mine.lineage, mine.epoch);
  const Epoch their_election = last_election(theirs.lineage, theirs.epoch);
  if (my_election != their_election) return by_order(my_election, their_election);
  // A copy's epoch can be missing from its node's lineage, but the number of an elected epoch is unique.
  if (mine.epoch == my_election && theirs.epoch == my_election) return by_order(mine.txid, theirs.txid);
  if (holding_of(a, database).pos == holding_of(b, database).pos) return Relation::same;
  return storage::compare(storage::log_key(database), mine, theirs);
}

std::string names(const std::vector<Member>& members) {
  std::string out;
  for (const Member& m : members)
    out += (out.empty() ? "" : ", ") + (m.hostname.empty() ? m.url : m.hostname);
  return out.empty() ? "an unknown member" : out;
}

/// Names the members that did not respond under their recorded id.
std::string missing_members(const Record& record, const std::vector<Answer>& answers) {
  std::vector<Member> missing;
  for (const Member& member : record.members) {
    const auto answered = std::find_if(answers.begin(), answers.end(),
                                       [&](const Answer& a) { return a.member.url == member.url; });
    if (answered != answers.end() && answered->promise.id == member.id) continue;
    missing.push_back(member);
    if (answered == answers.end()) continue;
    if (missing.back().hostname.empty()) missing.back().hostname = member.url;
    missing.back().hostname += " (its disk was replaced)";
  }
  return names(missing);
}

const std::string& name_of(const Answer& answer) {
  return answer.member.hostname.empty() ? answer.url() : answer.member.hostname;
}

/// Chooses the cluster's id, and gives it to the answers of members and of nodes that are bound to no
/// cluster. Moves the answers of other clusters to `silent`, and after the first election also those of
/// static nodes.
void keep_answers_of_cluster(const Record& record, std::vector<Answer>& answers,
                             std::vector<Member>& silent) {
  const auto bound = std::ranges::find_if(answers, [](const Answer& a) { return a.promise.is_bound(); });
  const std::uint64_t cluster =
      (record.members.empty() && bound != answers.end() ? *bound : answers.front()).promise.lineage.cluster;
  for (auto answer = answers.begin(); answer != answers.end();) {
    Promise& promise = answer->promise;
    if (promise.lineage.cluster != cluster && (!promise.is_bound() || record.find(promise.id) != nullptr)) {
      if (promise.lineage.is_static()) promise.adopted = Epoch(0);
      if (promise.lineage.cluster == 0 || !promise.is_bound()) promise.lineage = {cluster};
    }
    const bool is_static_after_first_election =
        promise.lease != LeaseKind::elected && !record.members.empty();
    if (promise.lineage.cluster == cluster && !is_static_after_first_election) {
      ++answer;
      continue;
    }
    silent.push_back(answer->member);
    answer = answers.erase(answer);
  }
}

/// Why a static primary may still accept commits that this election would lose; empty if none can.
std::string find_static_primary(const Record& record, const std::vector<Answer>& answers) {
  Epoch recorded;
  for (const Member& member : record.members) recorded = std::max(recorded, member.adopted);
  for (const Answer& answer : answers)
    if (record.members.empty() && answer.promise.lease == LeaseKind::static_primary)
      return name_of(answer) + " is still a static primary, and needs the same lease settings";
  for (const Answer& answer : answers) {
    const storage::Lineage& lineage = answer.promise.lineage;
    if (!lineage.is_static() || lineage.number() <= recorded) continue;
    if (!record.members.empty() && record.find(answer.promise.id) == nullptr) continue;
    const storage::LineageEpoch& epoch = *lineage.current();
    const auto shows_end = [&epoch](const Answer& other) {
      const storage::LineageEpoch* const known = other.promise.lineage.find(epoch);
      return (known != nullptr && known != other.promise.lineage.current()) ||
             (other.promise.id == epoch.primary && other.promise.lease == LeaseKind::elected);
    };
    if (std::ranges::none_of(answers, shows_end))
      return fmt::format(
          "the data of {} comes from the static primary {}, which must take part in the election",
          name_of(answer), to_hex(epoch.primary.value()));
  }
  return {};
}

/// Replaces `chosen` with `other` if that has a later election, continues it, or supplies data that it lacks.
void prefer_lineage(storage::Lineage& chosen, const storage::Lineage& other, bool supplies_data) {
  if (other.current() == nullptr || chosen.find(*other.current()) != nullptr) return;
  const Epoch mine = last_election(chosen, chosen.number());
  const Epoch theirs = last_election(other, other.number());
  const bool continues = chosen.current() == nullptr || other.find(*chosen.current()) != nullptr;
  if (theirs > mine || (theirs == mine && (continues || supplies_data))) chosen = other;
}

/// The candidate fetches from these members, in this order. If a node has lost the content of a file, any
/// other member may have it. The candidate takes it from such a member before a newer manifest asks for it.
std::vector<Lacking> order_sources(const std::vector<Answer>& answers, std::map<std::size_t, Lacking> from) {
  const bool needs_all =
      std::ranges::any_of(answers, [](const Answer& a) { return a.promise.has_file_problems; });
  std::vector<std::size_t> order;
  for (std::size_t i = 1; i < answers.size(); ++i)
    if (from.contains(i) || (needs_all && answers[i].promise.manifest.sequence != 0)) order.push_back(i);
  if (needs_all)
    std::ranges::stable_sort(order, {}, [&answers](std::size_t i) {
      return std::pair(answers[i].promise.manifest, answers[i].promise.has_file_problems);
    });
  std::vector<Lacking> sources;
  for (const std::size_t i : order) sources.push_back({answers[i].member, std::move(from[i].databases)});
  return sources;
}

/// Returns a description of copies that have diverged, if any. The earlier answer then wins.
std::string find_lacking(const Record& record, const std::vector<Answer>& answers, CatchUpPlan& result) {
  std::string conflict;
  std::set<std::string> databases;
  for (const Answer& answer : answers) {
    if (answer.promise.lease == LeaseKind::elected) result.complete.insert(answer.promise.id);
    for (const auto& [name, holding] : answer.promise.databases) databases.insert(name);
  }
  std::map<std::size_t, Lacking> from;
  for (const std::string& name : databases) {
    const auto is_listed = [&](const Answer& a) { return record.lists(a.promise.id, a.url()); };
    std::size_t best = 0;
    for (std::size_t i = 1; i < answers.size(); ++i) {
      const storage::Relation found = relation(answers[i], answers[best], name);
      if (found == storage::Relation::diverged)
        conflict = fmt::format("{} and {} have different commits to {} from static primaries",
                               name_of(answers[best]), name_of(answers[i]), name);
      // A clone of a primary captures the rest of its WAL itself, so the same TXID may cover fewer commits.
      const bool is_original = is_listed(answers[i]) && !is_listed(answers[best]);
      if (found == storage::Relation::ahead || (found == storage::Relation::same && is_original)) best = i;
    }
    const Holding wanted = holding_of(answers[best], name);
    // A node that joined after the database was deleted has no record of it. It still counts as complete.
    const bool is_gone = wanted.pos.checksum == kEmptyChecksum;
    for (const Answer& answer : answers) {
      const Holding has = holding_of(answer, name);
      if (!is_same_copy(has, wanted) && !(is_gone && has.pos.checksum == kEmptyChecksum))
        result.complete.erase(answer.promise.id);
    }
    const Holding own = holding_of(answers[0], name);
    const bool is_unknown = find(answers[best], name) == nullptr;
    if (is_same_copy(own, wanted) || (is_unknown && own.pos.checksum == kEmptyChecksum)) continue;
    from[best].member = answers[best].member;
    from[best].databases[name] = wanted;
  }
  std::size_t newest = 0;
  for (std::size_t i = 1; i < answers.size(); ++i)
    if (answers[i].promise.manifest > answers[newest].promise.manifest) newest = i;
  if (newest != 0) from[newest].member = answers[newest].member;
  result.lineage = answers[0].promise.lineage;
  for (std::size_t i = 1; i < answers.size(); ++i)
    prefer_lineage(result.lineage, answers[i].promise.lineage,
                   from.contains(i) && !from[i].databases.empty());
  result.lacking = order_sources(answers, std::move(from));
  result.complete.insert(answers[0].promise.id);
  return conflict;
}

/// True if the answer's adopted epoch and counter are older than those in the cluster record, which indicates
/// a restored disk.
bool is_rolled_back(const Record& record, const Answer& answer) {
  const Member* const member = record.find(answer.promise.id);
  return member != nullptr && std::pair(answer.promise.adopted, answer.promise.counter) <
                                  std::pair(member->adopted, member->counter);
}

/// The ids whose answers count. A node with a new disk has a new id. A node at a new URL or on a restored
/// disk may be outdated, so its answer counts only if all members answer (decision 0018).
std::set<NodeId> counted_answers(const Record& record, const std::vector<Answer>& answers) {
  std::set<NodeId> answered;
  std::set<NodeId> confirmed;
  for (const Answer& answer : answers) {
    if (answer.promise.lease != LeaseKind::elected) continue;
    if (record.members.empty() || record.find(answer.promise.id) != nullptr)
      answered.insert(answer.promise.id);
    if (record.lists(answer.promise.id, answer.url()) && !is_rolled_back(record, answer))
      confirmed.insert(answer.promise.id);
  }
  return answered.size() >= record.members.size() ? answered : confirmed;
}

/// One in-sync member must respond, or else all members. Without members, all known nodes must.
void judge_in_sync(const Record& record, const std::vector<Answer>& answers,
                   const std::vector<Member>& silent, CatchUpPlan& result) {
  if (record.members.empty()) {
    result.enough = silent.empty();
    if (!result.enough)
      result.waits_for =
          "the lease store lists no members, and these nodes are down or belong to another cluster: " +
          names(silent);
    return;
  }
  std::vector<Member> missing;
  const std::set<NodeId> counted = counted_answers(record, answers);
  bool all = true;
  for (const Member& member : record.members) {
    const bool answered = counted.contains(member.id);
    if (answered && member.in_sync) result.enough = true;
    if (!answered && member.in_sync) missing.push_back(member);
    all = all && answered;
  }
  result.enough = result.enough || all;
  if (!result.enough)
    result.waits_for = "an up-to-date member must take part, but there is no answer from " + names(missing);
}

void judge_quorum(const Record& record, const QuorumRules& rules, const std::vector<Answer>& answers,
                  CatchUpPlan& result) {
  const std::size_t needed = rules.answers_needed(record.members.size());
  const std::size_t counted = counted_answers(record, answers).size();
  result.enough = counted >= needed;
  if (!result.enough)
    result.waits_for = fmt::format("{} of {} members have to answer, {} did; missing: {}", needed,
                                   record.members.size(), counted, missing_members(record, answers));
}

}  // namespace

bool is_same_copy(const Holding& one, const Holding& other) {
  const bool are_epochs_known = one.epoch != Epoch(0) && other.epoch != Epoch(0);
  const bool has_pages = one.pos.checksum != kEmptyChecksum;
  return one.pos == other.pos && !(has_pages && are_epochs_known && one.epoch != other.epoch);
}

CatchUpPlan plan_catch_up(const Record& record, const QuorumRules& rules, std::vector<Answer> answers,
                          std::vector<Member> silent) {
  CHECK(!answers.empty() && answers.front().promise.lease == LeaseKind::elected);  // the candidate's own
  const std::string static_primary = find_static_primary(record, answers);
  keep_answers_of_cluster(record, answers, silent);
  CatchUpPlan result;
  const std::string conflict = find_lacking(record, answers, result);
  // Without a record, the members that have the data may be unknown to this node.
  result.all_empty =
      !record.members.empty() && silent.empty() &&
      std::ranges::all_of(answers, [](const Answer& a) { return a.promise.databases.empty(); });
  // Without a record, any silent node may be the only one with data.
  if (rules.ephemeral || (rules.needs_only_backup() && !record.members.empty()))
    result.enough = true;
  else if (!rules.uses_quorum() || record.members.empty())
    judge_in_sync(record, answers, silent, result);
  else
    judge_quorum(record, rules, answers, result);
  // A cluster that is moving to elections must not begin with fewer copies of its commits than it had.
  const auto elected =
      std::ranges::count_if(answers, [](const Answer& a) { return a.promise.lease == LeaseKind::elected; });
  if (const std::size_t needed = rules.copies_needed(answers.size());
      result.enough && record.members.empty() &&
      static_cast<std::size_t>(elected) < std::min(needed, answers.size())) {
    result.enough = false;
    result.waits_for =
        fmt::format("commits need {} nodes, and only {} have moved to elections", needed, elected);
  }
  // A quorum may lack asynchronous commits. A failure may lose them, but a handoff must not.
  if (result.enough && !rules.ephemeral && rules.uses_quorum() && rules.has_async &&
      record.preferred != NodeId(0)) {
    result.enough = false;
    judge_in_sync(record, answers, silent, result);
  }
  for (const Answer& answer : answers) {
    const Member* const member = record.find(answer.promise.id);
    if (!result.enough && member != nullptr && !is_same_address(member->url, answer.url()))
      result.waits_for += fmt::format("; {} may be a clone of {} and counts only if all members answer",
                                      answer.url(), member->url);
    else if (!result.enough && is_rolled_back(record, answer))
      result.waits_for += fmt::format(
          "; {} runs on an old copy of its disk and counts only if all members answer", answer.url());
  }
  if (const std::string& obstacle = static_primary.empty() ? conflict : static_primary; !obstacle.empty()) {
    result.enough = false;
    result.waits_for = obstacle;
  }
  const auto is_old = [&record](const Answer& answer) { return is_rolled_back(record, answer); };
  result.has_quorum_commits =
      result.enough && !record.members.empty() && std::ranges::none_of(answers, is_old);
  const storage::LineageEpoch* const last = result.lineage.current();
  // The last primary's answer always counts. If it has not adopted its epoch, its promotion has failed.
  result.misses_last_epoch = std::ranges::none_of(answers, [&record](const Answer& answer) {
    return answer.promise.adopted >= record.last_begun || answer.promise.id == record.primary;
  });
  result.is_handoff = result.has_quorum_commits && !result.misses_last_epoch &&
                      record.preferred != NodeId(0) && last != nullptr &&
                      counted_answers(record, answers).contains(last->primary);
  CHECK(result.enough == result.waits_for.empty());
  return result;
}

}  // namespace sluice::cluster
