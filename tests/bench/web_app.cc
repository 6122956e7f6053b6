// The application of tests/bench/web, and a slow link for it.
//
//   bench_web_app sqlite PORT PATH
//   bench_web_app postgres PORT CONNECTION_STRING
//   bench_web_app link HOST PORT TARGET_PORT ROUND_TRIP_US
//
// A GET reads one row, and a POST inserts one. With SQLite, it does what the usual guides advise: WAL,
// synchronous=NORMAL, one connection that writes, and others that read. `POST /full` uses synchronous=FULL.
// The mode `postgres` exists only in a build with libpq.
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <sqlite3.h>
#include <unistd.h>

#include <chrono>
#include <condition_variable>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <random>
#include <string>
#include <thread>

#ifdef HAVE_LIBPQ
#include <libpq-fe.h>
#endif

namespace {

using Clock = std::chrono::steady_clock;

constexpr int kRows = 10'000;
constexpr const char* kText =
    "Lorem ipsum dolor sit amet, consectetur adipiscing elit, sed do eiusmod tempor";

[[noreturn]] void die(const std::string& cause) {
  std::fprintf(stderr, "bench_web_app: %s\n", cause.c_str());
  std::_Exit(1);
}

/// The database connection of one client. The functions return an empty string after an error.
class Session {
 public:
  virtual ~Session() = default;
  virtual std::string read(int id) = 0;
  virtual std::string insert(bool is_synced) = 0;
};

class Sqlite {
 public:
  Sqlite(const std::string& path, const std::string& setup, const char* statement) {
    sqlite3_open_v2(path.c_str(), &db_, SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_NOMUTEX,
                    nullptr);
    sqlite3_busy_timeout(db_, 30'000);
    execute(setup);
    if (sqlite3_prepare_v2(db_, statement, -1, &statement_, nullptr) != SQLITE_OK) die(sqlite3_errmsg(db_));
  }
  ~Sqlite() {
    sqlite3_finalize(statement_);
    sqlite3_close(db_);
  }

  void execute(const std::string& sql) {
    if (sqlite3_exec(db_, sql.c_str(), nullptr, nullptr, nullptr) != SQLITE_OK) die(sqlite3_errmsg(db_));
  }
  std::string read(int id) {
    sqlite3_bind_int(statement_, 1, id);
    std::string text;
    if (sqlite3_step(statement_) == SQLITE_ROW)
      text = reinterpret_cast<const char*>(sqlite3_column_text(statement_, 0));
    sqlite3_reset(statement_);
    return text;
  }
  std::string insert() {
    sqlite3_bind_text(statement_, 1, kText, -1, SQLITE_STATIC);
    sqlite3_step(statement_);
    return sqlite3_reset(statement_) == SQLITE_OK ? std::to_string(sqlite3_last_insert_rowid(db_)) : "";
  }

 private:
  sqlite3* db_ = nullptr;
  sqlite3_stmt* statement_ = nullptr;
};

class SqliteWriter {
 public:
  explicit SqliteWriter(const std::string& path)
      : db_(path,
            "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;"
            "CREATE TABLE IF NOT EXISTS posts(id INTEGER PRIMARY KEY, text TEXT);"
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < " +
                std::to_string(kRows) + ") INSERT OR IGNORE INTO posts SELECT i, '" + kText + "' FROM n",
            "INSERT INTO posts(text) VALUES(?)") {}

  std::string insert(bool is_synced) {
    const std::lock_guard lock(mutex_);
    if (is_synced != is_synced_)
      db_.execute(is_synced ? "PRAGMA synchronous=FULL" : "PRAGMA synchronous=NORMAL");
    is_synced_ = is_synced;
    return db_.insert();
  }

 private:
  std::mutex mutex_;
  Sqlite db_;
  bool is_synced_ = false;
};

class SqliteSession final : public Session {
 public:
  SqliteSession(const std::string& path, SqliteWriter& writer)
      : reader_(path, "", "SELECT text FROM posts WHERE id = ?"), writer_(writer) {}
  std::string read(int id) override { return reader_.read(id); }
  std::string insert(bool is_synced) override { return writer_.insert(is_synced); }

 private:
  Sqlite reader_;
  SqliteWriter& writer_;
};

#ifdef HAVE_LIBPQ
class PostgresSession final : public Session {
 public:
  explicit PostgresSession(const std::string& address) : db_(PQconnectdb(address.c_str())) {
    if (PQstatus(db_) != CONNECTION_OK) die(PQerrorMessage(db_));
    PQclear(PQprepare(db_, "read", "SELECT text FROM posts WHERE id = $1", 1, nullptr));
    PQclear(PQprepare(db_, "insert", "INSERT INTO posts(text) VALUES($1) RETURNING id", 1, nullptr));
  }
  ~PostgresSession() override { PQfinish(db_); }
  std::string read(int id) override { return run("read", std::to_string(id).c_str()); }
  std::string insert(bool) override { return run("insert", kText); }

 private:
  std::string run(const char* statement, const char* argument) {
    PGresult* const result = PQexecPrepared(db_, statement, 1, &argument, nullptr, nullptr, 0);
    std::string value = PQntuples(result) == 1 ? PQgetvalue(result, 0, 0) : "";
    PQclear(result);
    return value;
  }

  PGconn* db_;
};
#endif

/// Keeps the sessions of clients that have left, as a framework's pool does.
class SessionPool {
 public:
  explicit SessionPool(std::function<std::unique_ptr<Session>()> create) : create_(std::move(create)) {}

  std::unique_ptr<Session> take() {
    std::unique_lock lock(mutex_);
    if (idle_.empty()) {
      lock.unlock();
      return create_();
    }
    std::unique_ptr<Session> session = std::move(idle_.back());
    idle_.pop_back();
    return session;
  }
  void give_back(std::unique_ptr<Session> session) {
    const std::lock_guard lock(mutex_);
    idle_.push_back(std::move(session));
  }

 private:
  const std::function<std::unique_ptr<Session>()> create_;
  std::mutex mutex_;
  std::deque<std::unique_ptr<Session>> idle_;
};

bool receive(int socket, std::string& input) {
  char buffer[16384];
  const ssize_t size = ::recv(socket, buffer, sizeof buffer, 0);
  if (size > 0) input.append(buffer, static_cast<std::size_t>(size));
  return size > 0;
}

bool send_all(int socket, const std::string& output) {
  return ::send(socket, output.data(), output.size(), 0) == static_cast<ssize_t>(output.size());
}

// The body of each POST ends with "&end".
void serve_client(int socket, SessionPool& pool) {
  std::minstd_rand random(static_cast<unsigned>(Clock::now().time_since_epoch().count()));
  for (std::string input; receive(socket, input);) {
    if (!input.ends_with(input.starts_with("POST") ? "&end" : "\r\n\r\n")) continue;
    std::unique_ptr<Session> session = pool.take();
    const std::string body = input.starts_with("POST")
                                 ? session->insert(input.starts_with("POST /full"))
                                 : session->read(static_cast<int>(random() % kRows) + 1);
    pool.give_back(std::move(session));
    const std::string status = body.empty() ? "500 Error" : "200 OK";
    const std::string head = "HTTP/1.1 " + status + "\r\nContent-Length: " + std::to_string(body.size());
    if (!send_all(socket, head + "\r\n\r\n" + body) || input.find("Connection: close") != std::string::npos)
      break;
    input.clear();
  }
  ::close(socket);
}

sockaddr_in address_of(const char* host, const char* port) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(static_cast<std::uint16_t>(std::stoi(port)));
  ::inet_pton(AF_INET, host, &address.sin_addr);
  return address;
}

void set_option(int socket, int level, int option) {
  const int on = 1;
  ::setsockopt(socket, level, option, &on, sizeof on);
}

/// Runs `serve` on a new thread for each connection.
[[noreturn]] void accept_forever(const sockaddr_in& address, const std::function<void(int)>& serve) {
  const int listener = ::socket(AF_INET, SOCK_STREAM, 0);
  set_option(listener, SOL_SOCKET, SO_REUSEADDR);
  set_option(listener, IPPROTO_TCP, TCP_NODELAY);
  if (::bind(listener, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) die("cannot bind");
  ::listen(listener, 1024);
  for (;;)
    if (const int socket = ::accept(listener, nullptr, nullptr); socket >= 0)
      std::thread(serve, socket).detach();
}

/// Copies the bytes of one direction, each after `delay`.
void relay(int from, int to, std::chrono::microseconds delay) {
  std::mutex mutex;
  std::condition_variable arrived;
  std::deque<std::pair<Clock::time_point, std::string>> pieces;  // an empty one ends the stream
  const std::jthread reader([&] {
    for (bool is_open = true; is_open;) {
      std::string piece;
      is_open = receive(from, piece);
      const std::lock_guard lock(mutex);
      pieces.emplace_back(Clock::now() + delay, std::move(piece));
      arrived.notify_one();
    }
  });
  for (;;) {
    std::unique_lock lock(mutex);
    arrived.wait(lock, [&] { return !pieces.empty(); });
    const auto [due, piece] = std::move(pieces.front());
    pieces.pop_front();
    lock.unlock();
    std::this_thread::sleep_until(due);
    if (piece.empty() || !send_all(to, piece)) break;
  }
  ::shutdown(to, SHUT_RDWR);
  ::shutdown(from, SHUT_RD);
}

void link(int client, const sockaddr_in& target, std::chrono::microseconds round_trip) {
  const int server = ::socket(AF_INET, SOCK_STREAM, 0);
  set_option(server, IPPROTO_TCP, TCP_NODELAY);
  if (::connect(server, reinterpret_cast<const sockaddr*>(&target), sizeof target) == 0) {
    const std::jthread back(relay, server, client, round_trip / 2);
    relay(client, server, round_trip / 2);
  }
  ::close(server);
  ::close(client);
}

}  // namespace

int main(int argc, char** argv) {
  std::signal(SIGPIPE, SIG_IGN);
  const std::string mode = argc > 1 ? argv[1] : "";
  if (mode == "link" && argc == 6) {
    const sockaddr_in target = address_of(argv[2], argv[4]);
    const std::chrono::microseconds round_trip(std::stoi(argv[5]));
    accept_forever(address_of(argv[2], argv[3]), [&](int client) { link(client, target, round_trip); });
  }
  if ((mode != "sqlite" && mode != "postgres") || argc != 4) die("the arguments are described in web_app.cc");
  const std::string database = argv[3];
  const auto writer = mode == "sqlite" ? std::make_unique<SqliteWriter>(database) : nullptr;
  SessionPool pool([&]() -> std::unique_ptr<Session> {
    if (writer != nullptr) return std::make_unique<SqliteSession>(database, *writer);
#ifdef HAVE_LIBPQ
    return std::make_unique<PostgresSession>(database);
#else
    die("this build lacks libpq; run deploy/setup --nightly");
#endif
  });
  accept_forever(address_of("127.0.0.1", argv[2]), [&](int client) { serve_client(client, pool); });
}
