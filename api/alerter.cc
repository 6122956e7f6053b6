#include "api/alerter.h"

#include <sys/mman.h>

#include <boost/algorithm/string.hpp>

#include "api/protection.h"
#include "base/log.h"
#include "base/os.h"
#include "base/subprocess.h"
#include "config/config.h"
#include "net/json_text.h"

namespace sluice {
namespace {

using Signal = AlertRules::Signal;

constexpr auto kLookInterval = std::chrono::seconds(10);
constexpr auto kDeliveryLimit = std::chrono::seconds(30);
constexpr std::size_t kLongestReport = 4000;  // ntfy takes 4,096 bytes

/// What is wrong with the answer to a heartbeat; empty if the receiver has taken it. It does not quote the
/// body, which may repeat the secret URL.
std::string fault_of_answer(const net::Url& url, const net::HttpResponse& answer) {
  if (answer.status / 100 != 2) return fmt::format("answers with status {}", answer.status);
  const std::string body = boost::trim_copy(answer.body);
  // The hosted Healthchecks answers 200 also to a ping that it ignores, and adds the reason to its "OK".
  if (body == "OK (not found)") return "knows no check with that URL";
  if (body.starts_with("OK (")) return "has ignored the heartbeat, for example because of its rate limit";
  if (boost::istarts_with(body, "<!doctype html") || boost::istarts_with(body, "<html"))
    return "answers with a web page, so that is not the URL for heartbeats";
  // Uptime Kuma always says whether it has taken one. Other receivers answer with any text, or none.
  const boost::json::value json = net::parse_json(body);
  const boost::json::value* const ok = json.is_object() ? json.get_object().if_contains("ok") : nullptr;
  const bool is_taken = ok != nullptr ? *ok != false : url.path.find("/api/push/") == std::string::npos;
  return is_taken ? "" : "does not confirm the heartbeat";
}

Result<void> send_heartbeat(net::HttpClient& client, const net::HttpRequest& request) {
  TRY_ASSIGN(const net::Url url, net::parse_url(request.url));
  const auto answer = client.send(request, deadline_in(kDeliveryLimit));
  if (answer.has_error())
    return make_error(
        answer.error().code,
        boost::replace_all_copy(answer.error().message, net::redact_url(request.url), url.authority));
  const std::string fault = fault_of_answer(url, *answer);
  return fault.empty() ? Result<void>() : make_error(Errc::invalid_argument, url.authority + " " + fault);
}

Result<void> run_alert_command(const std::string& command, const std::string& report,
                               const std::function<bool()>& cancelled) {
  const UniqueFd input(::memfd_create("report", MFD_CLOEXEC));
  if (!input) return errno_error("memfd_create", errno);
  TRY(write_full(input.get(), 0, as_bytes(report), "the report"));
  TRY_ASSIGN(const ProcessOutcome outcome, run_process({.argv = {"/bin/sh", "-c", command},
                                                        .descriptors = {{0, input.get()}},
                                                        .signals = ChildSignals::reset},
                                                       kDeliveryLimit, cancelled));
  if (outcome.exit_code == 0) return {};
  LOG_WARN("the alert command says: {}", outcome.message);  // not in the status, because it may have a secret
  return make_error(Errc::io,
                    outcome.timed_out
                        ? "it did not end in time"
                        : fmt::format("it ended with status {}; the log has its output", outcome.exit_code));
}

ProblemKeys read_keys(const std::string& path) {
  const Bytes text =
      value_or(read_file(real_file_system(), path, 1 << 20), {}, "a problem is then reported again");
  const std::vector<std::string> lines = split_list(as_text(text), "\n");
  return {lines.begin(), lines.end()};
}

}  // namespace

net::HttpRequest heartbeat_request(const std::string& url, Signal signal, const std::string& report) {
  constexpr std::size_t kLongestMessage = 250;  // Uptime Kuma shows one line
  const std::string path = url.substr(0, url.find('?'));
  if (signal == Signal::success) return {"GET", url, {}, ""};
  if (path.find("/api/push/") != std::string::npos)
    return {"GET",
            path + "?status=down&msg=" + net::percent_encode(clean_utf8(report.substr(0, kLongestMessage))),
            {},
            ""};
  return {"POST",
          boost::trim_right_copy_if(path, boost::is_any_of("/")) + "/fail" + url.substr(path.size()),
          {"Content-Type: text/plain; charset=utf-8"},
          report};
}

Result<void> try_heartbeat(const std::string& url) {
  TRY_ASSIGN(const auto client, net::HttpClient::create({}));
  const Result<void> sent = send_heartbeat(*client, heartbeat_request(url, Signal::success, ""));
  return sent.has_value() ? sent : with_context("--heartbeat-url does not work", sent.error());
}

Result<void> try_alert_command(const std::string& command) {
  const std::string text = "Sluice on " + machine_hostname() + " will report problems in this way.\n";
  const Result<void> told = command.empty() ? Result<void>() : run_alert_command(command, text, {});
  return told.has_value() ? told : with_context("--alert-command does not work", told.error());
}

Alerter::Alerter(AlertConfig config, std::string subject, std::string state_file,
                 std::function<Observation()> observe)
    : config_(std::move(config)),
      subject_(std::move(subject)),
      state_file_(std::move(state_file)),
      observe_(std::move(observe)),
      told_(config_.is_set() ? read_keys(state_file_) : ProblemKeys()),
      rules_(std::chrono::milliseconds(config_.heartbeat_interval_ms), told_) {}

void Alerter::start() {
  if (config_.is_set()) scheduler_.schedule("", monotonic_now());
}

void Alerter::stop() {
  is_stopping_ = true;
  if (client_.has_value()) (*client_)->cancel();
  scheduler_.join();
}

void Alerter::look() {
  scheduler_.schedule("", deadline_in(std::min<Duration>(kLookInterval, rules_.patience() / 4)));
  const Observation seen = observe_();
  const std::vector<Problem> problems = all_problems(seen.instances);
  // A node that has reported problems also reports their end.
  const bool reports = seen.is_responsible || !rules_.reported().empty();
  const Signal signal = rules_.decide(reports ? problems : std::vector<Problem>(), monotonic_now());
  // A phone shows only the beginning, so that differs between an alarm and its end.
  const std::string report =
      clean_utf8(fmt::format("{}, {}: {}\n{}", problems.empty() ? "OK" : "PROBLEM", subject_,
                             describe_protection(seen.instances), problem_lines(problems))
                     .substr(0, kLongestReport));

  if (signal != Signal::none && seen.is_responsible && !config_.heartbeat_url.empty()) {
    const Result<void> sent =
        client_.has_value()
            ? send_heartbeat(**client_, heartbeat_request(config_.heartbeat_url, signal, report))
            : client_.error();
    if (sent.has_error()) rules_.note_undelivered(monotonic_now());
    note_delivery("heartbeat-url", sent);
  }
  if (!seen.is_responsible) {
    rules_.note_undelivered(kLongAgo);  // so a new primary sends its first heartbeat at once
    note_delivery("heartbeat-url", {});
  }
  if (config_.command.empty() || told_ == rules_.reported() || monotonic_now() < command_at_) return;
  const Result<void> told =
      run_alert_command(config_.command, report, [this] { return is_stopping_.load(); });
  note_delivery("alert-command", told);
  if (told.has_error()) return void(command_at_ = deadline_in(rules_.patience()));
  told_ = rules_.reported();
  ignore_error(write_file_atomically(real_file_system(), state_file_, as_bytes(boost::join(told_, "\n"))),
               "a restart then repeats or omits one report");
}

void Alerter::note_delivery(const std::string& receiver, const Result<void>& outcome) {
  MutexLock lock(mutex_);
  if (outcome.has_value() || is_stopping_) return void(errors_.erase(receiver));
  if (errors_.insert_or_assign(receiver, outcome.error().message).second)
    LOG_WARN("the {} fails: {}", receiver, outcome.error().message);
}

std::vector<Problem> Alerter::problems() const {
  std::vector<Problem> problems;
  MutexLock lock(mutex_);
  for (const auto& [receiver, error] : errors_)
    problems.push_back({ProblemKind::alerts, Severity::warning,
                        fmt::format("the {} fails: {}", receiver, error),
                        "check that setting; until then, nobody may be told of a problem"});
  return problems;
}

}  // namespace sluice
