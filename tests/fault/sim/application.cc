#include "tests/fault/sim/application.h"

#include <fmt/format.h>

#include <thread>

#include "api/api_client.h"
#include "server/forwarding/halt_api.h"
#include "server/node.h"
#include "tests/fault/sim/log.h"
#include "tests/fault/sim/mount.h"

namespace sluice::sim {
namespace {

using namespace std::chrono_literals;

// A resumed process needs a moment to detect that its lease has expired.
constexpr Time kMaxOpen = 100ms;

constexpr const char* kSchema = R"(
  begin immediate;
  create table if not exists log(number integer primary key, tag, previous_tag, text);
  create table if not exists counter as select 0 as value;
  create table if not exists accounts as select column1 as id, 0 as balance from (values (0), (1), (2), (3), (4));
  commit)";

// The transaction with the tag T transfers T from account T % 5 to account T / 5 % 5.
constexpr const char* kAudit = R"(
  select case
    when (select count(distinct tag) != count(*) from log) then 'a transaction was committed twice'
    when exists (select 1 from log as this left join log as previous on previous.number = this.number - 1
                 where this.previous_tag != coalesce(previous.tag, 0))
      then 'a transaction did not read the row before its own'
    when (select value from counter) != (select count(*) from log) then 'the counter differs from the list'
    when exists (select 1 from accounts
                 where balance != (select total(tag * ((tag / 5 % 5 = id) - (tag % 5 = id))) from log))
      then 'a balance differs from the transfers'
  end)";

}  // namespace

std::string audit(const std::string& path) {
  powerloss::Connection connection(path, false);
  connection.run("pragma busy_timeout=1000");
  int code = SQLITE_OK;
  const std::string wrong = connection.value(kAudit, &code);
  return code == SQLITE_OK ? wrong : sqlite3_errstr(code);
}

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
    if (connection_ != nullptr && ledger_.applications_write)
      ledger_.forward&& scheduler.random(20) == 0 ? write_and_die() : write();
    --busy;
    if (scheduler.random(50) == 0) connection_ = nullptr;
  }
}

bool Application::is_primary() {
  return node_.summary().role == storage::Role::primary;
}

bool Application::connect() {
  const bool create = is_primary() != ledger_.replicas_create;
  Scheduler& scheduler = Scheduler::instance();
  connection_ = std::make_unique<powerloss::Connection>(path_, create);
  const auto& modes = database_.journal_modes;
  const std::string format = fmt::format("pragma page_size={}; pragma journal_mode={}",
                                         512 << scheduler.random(8), modes[scheduler.random(modes.size())]);
  const int timeout_ms = ledger_.forward && scheduler.random(4) != 0 ? 1000 : 20;
  bool done =
      connection_->open_code() == SQLITE_OK &&
      ran(fmt::format("pragma busy_timeout={}; pragma synchronous=extra; pragma cache_size=20", timeout_ms));
  const bool is_new = done && create && connection_->value("select count(*) from sqlite_schema") == "0";
  // A database cannot leave WAL mode on a replica, or while replicas are writing it.
  if (done && (is_new || is_primary()))
    done = ran(format) || (!is_new && connection_->error_code() == SQLITE_BUSY);
  if (done && is_new) done = ran(kSchema);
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

// Checks that the reader sees a committed state: no row is missing, and no transaction is partly visible.
void Application::read() {
  int code = SQLITE_OK;
  const std::string wrong = connection_->value(R"(
    select printf('%d rows of %d, the counter at %d and a total balance of %d', rows, last, value, total)
    from (select count(*) as rows, coalesce(max(number), 0) as last from log), counter,
         (select sum(balance) as total from accounts)
    where rows != last or value != last or total != 0)",
                                               &code);
  if (code == SQLITE_CORRUPT || code == SQLITE_NOTADB)
    ledger_.violate(fmt::format("I3: node {}, {}: {}", number_, database_.name, connection_->message()));
  if (code != SQLITE_OK) {
    if (code != SQLITE_BUSY) connection_ = nullptr;
    return;
  }
  if (!wrong.empty())
    ledger_.violate(fmt::format("I3: node {} shows {} in {}", number_, wrong, database_.name));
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
  const bool primary = is_primary();
  if (!primary && !ledger_.forward) return;
  Scheduler& scheduler = Scheduler::instance();
  if (scheduler.random(60) == 0) (void)ran("vacuum");
  Transaction transaction = next();
  transaction.epoch = node_.summary().epoch;
  const Machine& machine = scheduler.machine();
  if (commit(transaction)) {
    transaction.on_replica = !primary && !is_primary();
    // The role can change while the application waits for the write lock.
    const bool local =
        !ledger_.forward || (primary && is_primary() && node_.summary().epoch == transaction.epoch);
    if (!local) return ledger_.acknowledge_forwarded(transaction);
    return ledger_.acknowledge(transaction, scheduler.now() < machine.stopped_until + kMaxOpen);
  }
  const bool busy = connection_->run("rollback") == SQLITE_OK;
  kill_client_at(0);  // a destructor must not throw
  if (!busy || scheduler.random(4) == 0) connection_ = nullptr;
}

// Kills the client, but not its node, in the middle of a transaction. The outcome is unknown. This needs
// served locks, because the client's mapping of the wal-index would keep the kernel's locks.
void Application::write_and_die() {
  constexpr unsigned kOperationsPerCommit = 12;
  kill_client_at(1 + static_cast<unsigned>(Scheduler::instance().random(kOperationsPerCommit)));
  try {
    write();
  } catch (const ClientKilled&) {
    say(fmt::format("{}: the client is killed", database_.name));
    (void)connection_.release();
    powerloss::AppMount::instance().kill_client(path_);
  }
  kill_client_at(0);
}

// Writes on a replica under the halt lock (decision 0011).
void Application::write_halted() {
  if (is_primary()) return;
  Scheduler& scheduler = Scheduler::instance();
  connection_ = nullptr;
  ApiClientOptions options;
  options.url = fmt::format("http://10.0.0.{}:20202", number_ + 1);
  options.answer_timeout_ms = 60'000;
  ApiClient client(std::move(options));
  const std::string target = fmt::format("/v1/halt?database={}", database_.name);
  const auto reply = expect_ok(client.post(target));
  const auto halt = reply.has_value() ? server::parse_halt(reply->body) : Result<server::Halt>(reply.error());
  if (halt.has_error()) return;
  connection_ = std::make_unique<powerloss::Connection>(path_, false);
  bool going = connection_->open_code() == SQLITE_OK &&
               ran("pragma busy_timeout=20; pragma synchronous=extra; pragma cache_size=20");
  for (std::uint64_t left = scheduler.random(6); going && left > 0; --left) {
    Transaction transaction = next();
    going = commit(transaction);
    if (going) ledger_.acknowledge_forwarded(transaction);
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

bool Application::commit(Transaction& transaction) {
  const bool changed = change(transaction);
  if (changed && ran("commit")) return true;
  if (!changed || connection_->error_code() == SQLITE_BUSY) ledger_.abort(transaction);
  return false;
}

// Computes the new row and the counter from earlier reads, so an outdated snapshot would lose an update.
bool Application::change(Transaction& transaction) {
  Scheduler& scheduler = Scheduler::instance();
  if (!ran(scheduler.random(4) == 0 ? "begin deferred" : "begin immediate")) return false;
  const std::string counter = connection_->value("select value from counter");
  const std::string last = connection_->value("select coalesce(max(number), 0) from log");
  const std::string previous_tag =
      connection_->value("select coalesce(max(tag), 0) from log where number = " + last);
  if (counter.empty() || last.empty() || previous_tag.empty()) return false;
  transaction.number = std::stoll(last) + 1;
  const std::string text(scheduler.random(scheduler.random(10) == 0 ? 20'000 : 300),
                         static_cast<char>('a' + scheduler.random(26)));
  return ran(
      fmt::format("insert into log values({0}, {1}, {2}, '{3}');"
                  "update counter set value = {4} + 1;"
                  "update accounts set balance = balance - {1} where id = {1} % 5;"
                  "update accounts set balance = balance + {1} where id = {1} / 5 % 5",
                  transaction.number, transaction.tag, previous_tag, text, counter));
}

}  // namespace sluice::sim
