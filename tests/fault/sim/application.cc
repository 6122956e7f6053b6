#include "tests/fault/sim/application.h"

#include <fmt/format.h>

#include <cstdlib>
#include <thread>

#include "server/api/api_client.h"
#include "server/forwarding/halt_api.h"
#include "server/node.h"

namespace sluice::sim {
namespace {

using namespace std::chrono_literals;

// A resumed process needs a moment to detect that its lease has expired.
constexpr Time kMaxOpen = 100ms;

}  // namespace

void Application::run(const bool& stopping, int& busy) {
  Scheduler& scheduler = Scheduler::instance();
  while (!stopping) {
    // Busy for a moment, then quiet.
    scheduler.sleep(scheduler.random(12) == 0 ? scheduler.random(100ms, 2s) : scheduler.random(1ms, 15ms));
    if (connection_ == nullptr && !connect()) continue;
    read();
    ++busy;
    if (connection_ != nullptr && scheduler.random(30) == 0) read_for_long();
    if (ledger_.applications_write && scheduler.random(40) == 0) write_halted();
    if (connection_ != nullptr && ledger_.applications_write) write();
    --busy;
    if (scheduler.random(50) == 0) connection_ = nullptr;
  }
}

bool Application::is_primary() {
  return node_.summary().role == storage::Role::primary;
}

bool Application::connect() {
  const bool create = is_primary();
  Scheduler& scheduler = Scheduler::instance();
  connection_ = std::make_unique<powerloss::Connection>(path_, create);
  const auto& modes = database_.journal_modes;
  const std::string table = fmt::format(
      "pragma page_size={}; pragma journal_mode={}; create table if not exists log(number integer primary "
      "key, tag, text)",
      512 << scheduler.random(8), modes[scheduler.random(modes.size())]);
  const bool done = connection_->open_code() == SQLITE_OK &&
                    ran("pragma busy_timeout=20; pragma synchronous=extra; pragma cache_size=20") &&
                    (!create || ran(table));
  if (!done) connection_ = nullptr;
  return done;
}

/// Whatever fails: the connection may be one to a file that was replaced.
bool Application::ran(const std::string& sql) {
  const int code = connection_->run(sql);
  if (code == SQLITE_CORRUPT || code == SQLITE_NOTADB)
    ledger_.violate(fmt::format("I3: node {}, {}: {}", number_, database_.name, connection_->message()));
  return code == SQLITE_OK;
}

// Checks that the reader sees a committed state without missing rows.
void Application::read() {
  int code = SQLITE_OK;
  const std::string lines =
      connection_->value("select count(*) || '/' || coalesce(max(number), 0) from log", &code);
  if (code == SQLITE_CORRUPT || code == SQLITE_NOTADB)
    ledger_.violate(fmt::format("I3: node {}, {}: {}", number_, database_.name, connection_->message()));
  if (code != SQLITE_OK) {
    if (code != SQLITE_BUSY) connection_ = nullptr;
    return;
  }
  const std::size_t slash = lines.find('/');
  const std::string count = lines.substr(0, slash);
  const std::string last = lines.substr(slash + 1);
  if (count != last)
    ledger_.violate(
        fmt::format("I3: node {} shows {} lines of {} in {}", number_, count, last, database_.name));
}

// Checks that a read transaction keeps its snapshot across role changes.
void Application::read_for_long() {
  Scheduler& scheduler = Scheduler::instance();
  constexpr const char* kQuestion = "select coalesce(group_concat(number || ':' || tag), '') from log";
  if (!ran("begin")) return;
  int first = SQLITE_OK;
  int second = SQLITE_OK;
  const std::string before = connection_->value(kQuestion, &first);
  scheduler.sleep(scheduler.random(1ms, 500ms));
  const std::string after = connection_->value(kQuestion, &second);
  if (first == SQLITE_OK && second == SQLITE_OK && before != after)
    ledger_.violate(
        fmt::format("I3: node {}, {}: a transaction's view has changed", number_, database_.name));
  if (!ran("commit")) connection_ = nullptr;
}

void Application::write() {
  if (!is_primary()) return;
  Scheduler& scheduler = Scheduler::instance();
  if (scheduler.random(60) == 0) (void)ran("vacuum");
  Transaction transaction = next();
  transaction.epoch = node_.summary().epoch;
  const Machine& machine = scheduler.machine();
  if (commit(transaction))
    return ledger_.acknowledge(transaction, scheduler.now() < machine.stopped_until + kMaxOpen);
  const bool busy = connection_->run("rollback") == SQLITE_OK;
  if (!busy || scheduler.random(4) == 0) connection_ = nullptr;
}

// Writes on a replica under the halt lock (decision 0011).
void Application::write_halted() {
  if (is_primary()) return;
  Scheduler& scheduler = Scheduler::instance();
  connection_ = nullptr;
  server::ApiClientOptions options;
  options.url = fmt::format("http://10.0.0.{}:20202", number_ + 1);
  options.answer_timeout_ms = 60'000;
  server::ApiClient client(std::move(options));
  const std::string target = fmt::format("/v1/halt?database={}", database_.name);
  const auto reply = server::expect_ok(client.post(target));
  const auto halt = reply.has_value() ? server::parse_halt(reply->body) : Result<server::Halt>(reply.error());
  if (halt.has_error()) return;
  connection_ = std::make_unique<powerloss::Connection>(path_, false);
  bool going = connection_->open_code() == SQLITE_OK &&
               ran("pragma busy_timeout=20; pragma synchronous=extra; pragma cache_size=20");
  for (std::uint64_t left = scheduler.random(6); going && left > 0; --left) {
    Transaction transaction = next();
    going = commit(transaction);
    // The simulation omits the part of the primary's mount where this commit would wait for a quorum.
    if (going && !ledger_.quorum) ledger_.acknowledge_halted(transaction);
    scheduler.sleep(scheduler.random(1ms, 20ms));
  }
  if (!going || scheduler.random(2) == 0) connection_ = nullptr;
  if (scheduler.random(5) != 0) (void)client.remove(target + "&id=" + halt->id);  // else it expires
}

Transaction Application::next() {
  Transaction transaction;
  transaction.database = database_.name;
  transaction.tag = ledger_.next_tag();
  transaction.node = number_;
  transaction.began = Scheduler::instance().now();
  return transaction;
}

/// Adds the database's next line.
bool Application::commit(Transaction& transaction) {
  Scheduler& scheduler = Scheduler::instance();
  if (!ran("begin immediate")) return false;
  transaction.number = std::atoll(connection_->value("select coalesce(max(number), 0) + 1 from log").c_str());
  const std::string text(scheduler.random(scheduler.random(10) == 0 ? 20'000 : 300),
                         static_cast<char>('a' + scheduler.random(26)));
  return ran(fmt::format("insert into log values({},{},'{}')", transaction.number, transaction.tag, text)) &&
         ran("commit");
}

}  // namespace sluice::sim
