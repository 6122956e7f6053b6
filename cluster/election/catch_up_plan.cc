#include "cluster/election/catch_up_plan.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/check.h"

namespace sluice::cluster {
namespace {

const Holding* find(const Answer& answer, const std::string& database) {
  const auto found = answer.promise.databases.find(database);
  return found == answer.promise.databases.end() ? nullptr : &found->second;
}

Pos position(const Answer& answer, const std::string& database) {
  const Holding* holding = find(answer, database);
  return holding != nullptr ? holding->pos : Pos{};
}

/// Orders the copies of a database by the newest epoch whose initial content they include, then by TXID. The
/// absence of a database also ranks as a copy.
std::pair<Epoch, Txid> rank(const Answer& answer, const std::string& database) {
  const Holding* holding = find(answer, database);
  if (holding == nullptr) return {answer.promise.adopted, Txid(0)};
  return {std::max(answer.promise.adopted, holding->epoch), holding->pos.txid};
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

void find_lacking(const Record& record, const std::vector<Answer>& answers, CatchUpPlan& result) {
  std::set<std::string> databases;
  for (const Answer& answer : answers) {
    result.complete.insert(answer.promise.id);
    for (const auto& [name, holding] : answer.promise.databases) databases.insert(name);
  }
  std::map<std::size_t, Lacking> from;
  for (const std::string& name : databases) {
    // A clone of a primary captures the rest of its WAL itself, so the same TXID may cover fewer commits.
    const auto order = [&](const Answer& a) {
      return std::pair(rank(a, name), record.lists(a.promise.id, a.url()));
    };
    std::size_t best = 0;
    for (std::size_t i = 1; i < answers.size(); ++i)
      if (order(answers[i]) > order(answers[best])) best = i;
    const Holding* wanted = find(answers[best], name);
    const Pos pos = position(answers[best], name);
    // A node that joins gets no deletions, and lacks no data because of that.
    const bool is_gone = pos.checksum == kEmptyChecksum;
    for (const Answer& answer : answers) {
      const Pos has = position(answer, name);
      if (has != pos && !(is_gone && has.checksum == kEmptyChecksum))
        result.complete.erase(answer.promise.id);
    }
    const Pos own = position(answers[0], name);
    if (own == pos || (wanted == nullptr && own.checksum == kEmptyChecksum)) continue;
    from[best].member = answers[best].member;
    from[best].databases[name] = wanted != nullptr ? *wanted : Holding{};
  }
  std::size_t newest = 0;
  for (std::size_t i = 1; i < answers.size(); ++i)
    if (answers[i].promise.manifest > answers[newest].promise.manifest) newest = i;
  if (newest != 0) from[newest].member = answers[newest].member;
  for (auto& [index, lacking] : from) result.lacking.push_back(std::move(lacking));
  result.complete.insert(answers[0].promise.id);
}

/// True if the answer's adopted epoch is older than the one in the cluster record, which indicates a restored
/// disk.
bool is_rolled_back(const Record& record, const Answer& answer) {
  const Member* const member = record.find(answer.promise.id);
  return member != nullptr && answer.promise.adopted < member->adopted;
}

/// The ids whose answers count. A node with a new disk has a new id. A node at a new URL or on a restored
/// disk may be outdated, so its answer counts only if all members answer (decision 0018).
std::set<NodeId> counted_answers(const Record& record, const std::vector<Answer>& answers) {
  std::set<NodeId> answered;
  std::set<NodeId> confirmed;
  for (const Answer& answer : answers) {
    if (record.members.empty() || record.find(answer.promise.id) != nullptr)
      answered.insert(answer.promise.id);
    if (record.lists(answer.promise.id, answer.url()) && !is_rolled_back(record, answer))
      confirmed.insert(answer.promise.id);
  }
  return answered.size() >= record.members.size() ? answered : confirmed;
}

/// With asynchronous replication, one in-sync member must respond, or else all members.
void judge_in_sync(const Record& record, const std::vector<Answer>& answers,
                   const std::vector<Member>& silent, CatchUpPlan& result) {
  if (record.members.empty()) {
    result.enough = silent.empty();
    if (!result.enough)
      result.waits_for = "the lease store lists no members, and there is no answer from " + names(silent);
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
                  const std::vector<Member>& silent, CatchUpPlan& result) {
  const unsigned members = std::max(rules.members, static_cast<unsigned>(record.members.size()));
  const unsigned needed = answers_needed(members, rules);
  const std::set<NodeId> counted = counted_answers(record, answers);
  result.enough = counted.size() >= needed;
  if (!result.enough)
    result.waits_for =
        fmt::format("{} of {} members have to answer, {} did; missing: {}", needed, members, counted.size(),
                    record.members.empty() ? names(silent) : missing_members(record, answers));
}

}  // namespace

unsigned copies_needed(unsigned members, const QuorumRules& rules) {
  const unsigned configured = rules.members != 0 ? rules.members : members;
  return rules.copies != 0 ? rules.copies : configured / 2 + 1;
}

unsigned answers_needed(unsigned members, const QuorumRules& rules) {
  const unsigned copies = copies_needed(members, rules);
  const unsigned answers = std::max(members + 1 - std::min(copies, members), members / 2 + 1);
  CHECK(answers + copies > members);  // I7: the answers overlap every commit's quorum
  CHECK(2 * answers > members);       // and those of every other election
  return answers;
}

CatchUpPlan plan_catch_up(const Record& record, const QuorumRules& rules, const std::vector<Answer>& answers,
                          const std::vector<Member>& silent) {
  CHECK(!answers.empty());  // the candidate's own comes first
  CatchUpPlan result;
  find_lacking(record, answers, result);
  // Without a record, the members that have the data may be unknown to this node.
  result.all_empty =
      !record.members.empty() && silent.empty() &&
      std::ranges::all_of(answers, [](const Answer& a) { return a.promise.databases.empty(); });
  if (rules.copies == 1)
    judge_in_sync(record, answers, silent, result);
  else
    judge_quorum(record, rules, answers, silent, result);
  // A quorum may lack asynchronous commits. A failure may lose them, but a handoff must not.
  if (result.enough && rules.copies != 1 && rules.has_async && record.preferred != NodeId(0)) {
    result.enough = false;
    judge_in_sync(record, answers, silent, result);
  }
  for (const Answer& answer : answers) {
    const Member* const member = record.find(answer.promise.id);
    if (!result.enough && member != nullptr && member->url != answer.url())
      result.waits_for += fmt::format("; {} may be a clone of {} and counts only if all members answer",
                                      answer.url(), member->url);
    else if (!result.enough && is_rolled_back(record, answer))
      result.waits_for += fmt::format(
          "; {} runs on an old copy of its disk and counts only if all members answer", answer.url());
  }
  CHECK(result.enough == result.waits_for.empty());
  return result;
}

}  // namespace sluice::cluster
