// Lets a server live for days in simulated time, with the real uploaders and maintainers and a store in
// memory. tests/bench/ageing/run explains the workload.
//
//   bench_life async|backup FIRST_MS HOURS FILE
//
// The server begins at FIRST_MS, and FILE receives the store's objects. The output is a JSON object with the
// requests of the last day.
#include <sqlite3.h>

#include <cstring>
#include <fstream>
#include <iostream>
#include <random>

#include "backup/maintenance/verification.h"
#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "tests/support/temp_dir.h"
#include "tests/unit/backup/published_files.h"
#include "tests/unit/backup/simulated_term.h"

namespace sluice::backup::testing {
namespace {

constexpr std::int64_t kSecondsPerHour = 3600;
constexpr std::uint32_t kPageBytes = 4096;
constexpr std::size_t kLogLineBytes = 100;
constexpr std::size_t kUploadBytes = 20'000;
constexpr std::size_t kRewrittenBytes = 20'000'000;
constexpr const char* kDatabase = "app.db";

template <class T>
T must(Result<T> result) {
  if (result.has_error()) std::cerr << result.error().message << "\n";
  CHECK(result.has_value());
  if constexpr (!std::is_void_v<T>) return std::move(*result);
}

struct SimulatedClock final : Clock {
  MonotonicTime now() const override { return MonotonicTime(std::chrono::milliseconds(ms)); }
  std::int64_t wall_ms() const override { return ms; }
  std::atomic<std::int64_t> ms{0};
};

/// Counts requests as S3 does: a listing has 1,000 keys on a page, and a large object is sent in parts.
class CountingStore final : public ObjectStore {
 public:
  explicit CountingStore(Clock& clock) : clock_(clock) {}

  std::atomic<std::uint64_t> puts{0}, lists{0}, gets{0};

  const std::string& url() const override { return url_; }
  std::string level_directory(int level) const override { return fmt::format("{:04x}/", level); }
  Result<void> prepare_for_writing() override { return {}; }
  void cancel() override {}
  std::uint64_t requests() const override { return puts + lists + gets; }

  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override {
    MutexLock lock(mutex_);
    std::vector<ObjectInfo> found;
    for (auto it = objects_.upper_bound(std::max(directory, after));
         it != objects_.end() && it->first.starts_with(directory); ++it)
      found.push_back({it->first, it->second.bytes.size(), it->second.stored_ms});
    lists += found.size() / 1000 + 1;
    return found;
  }
  Result<std::vector<std::string>> list_directories(const std::string& directory) override {
    MutexLock lock(mutex_);
    std::vector<std::string> names;
    for (auto it = objects_.lower_bound(directory); it != objects_.end() && it->first.starts_with(directory);
         it = objects_.lower_bound(directory + names.back() + "0"))
      names.push_back(
          it->first.substr(directory.size(), it->first.find('/', directory.size()) - directory.size()));
    lists += names.size() / 1000 + 1;
    return names;
  }
  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override {
    ++gets;
    MutexLock lock(mutex_);
    const auto found = objects_.find(key);
    if (found == objects_.end()) return make_error(Errc::not_found, key + " is missing");
    const ByteView rest = ByteView(found->second.bytes).subspan(offset);
    std::ranges::copy(rest.first(std::min(rest.size(), out.size())), out.begin());
    return std::min(rest.size(), out.size());
  }
  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t,
                                               IfExists if_exists) override {
    return std::unique_ptr<ObjectWriter>(std::make_unique<Writer>(*this, key, if_exists));
  }
  Result<void> remove(const std::vector<std::string>& keys) override {
    MutexLock lock(mutex_);
    for (const std::string& key : keys) objects_.erase(key);
    return {};
  }

  /// The file has a line "KEY SIZE STORED_MS" and the content of each object.
  void save(const std::string& path) {
    std::ofstream out(path, std::ios::binary);
    for (const auto& [key, object] : objects_)
      out << key << ' ' << object.bytes.size() << ' ' << object.stored_ms << '\n' << as_text(object.bytes);
    CHECK(out.flush().good());
  }

 private:
  struct Stored {
    Bytes bytes;
    std::int64_t stored_ms = 0;
  };
  struct Writer final : ObjectWriter {
    Writer(CountingStore& to, std::string name, IfExists rule)
        : store(to), key(std::move(name)), if_exists(rule) {}
    Result<void> write(ByteView piece) override {
      bytes.insert(bytes.end(), piece.begin(), piece.end());
      return {};
    }
    Result<void> finish() override {
      constexpr std::size_t kPartBytes = 8u << 20;
      store.puts += bytes.size() > kPartBytes ? bytes.size() / kPartBytes + 3 : 1;
      MutexLock lock(store.mutex_);
      if (if_exists == IfExists::fail && store.objects_.contains(key)) return make_error(Errc::exists, key);
      store.objects_[key] = {bytes, store.clock_.wall_ms()};
      return {};
    }
    CountingStore& store;
    const std::string key;
    const IfExists if_exists;
    Bytes bytes;
  };

  Clock& clock_;
  const std::string url_ = "memory:";
  Mutex mutex_;
  std::map<std::string, Stored> objects_;
};

/// A real SQLite database in memory, whose changed pages become the change sets.
class Application final : public storage::PageSource {
 public:
  Application(storage::Store& local, const std::string& directory)
      : database_(must(local.open_database(kDatabase))), files_(local, directory) {
    CHECK(sqlite3_open(":memory:", &db_) == SQLITE_OK);
    CHECK(sqlite3_deserialize(db_, "main", nullptr, 0, 0,
                              SQLITE_DESERIALIZE_FREEONCLOSE | SQLITE_DESERIALIZE_RESIZEABLE) == SQLITE_OK);
    execute(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, body); WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL "
        "SELECT i + 1 FROM n WHERE i < 5000) INSERT INTO t SELECT i, printf('%0100d', i) FROM n");
    MutexLock lock(database_->commit_mutex());
    database_->set_page_source(this);
  }
  ~Application() override {
    sqlite3_close(db_);
    MutexLock lock(database_->commit_mutex());
    database_->set_page_source(nullptr);
  }

  const std::shared_ptr<storage::Database>& database() const { return database_; }

  void work(std::int64_t second) {
    files_.append("app.log", noise(kLogLineBytes));
    if (second % 60 == 0) files_.append(fmt::format("upload-{:06}", second / 60), noise(kUploadBytes));
    if (second % kSecondsPerHour == 0) files_.replace("report", noise(kRewrittenBytes));
    execute(
        fmt::format("UPDATE t SET body = printf('%0100d', {}) WHERE id = {}", second, random_() % 5000 + 1));
  }

  void capture() {
    sqlite3_int64 size = 0;
    const auto* const now =
        reinterpret_cast<std::byte*>(sqlite3_serialize(db_, "main", &size, SQLITE_SERIALIZE_NOCOPY));
    image_.resize(static_cast<std::size_t>(size));
    std::vector<Pgno> changed;
    for (std::size_t at = 0; at < image_.size(); at += kPageBytes) {
      if (std::memcmp(now + at, &image_[at], kPageBytes) == 0) continue;
      std::memcpy(&image_[at], now + at, kPageBytes);
      changed.emplace_back(static_cast<std::uint32_t>(at / kPageBytes + 1));
    }
    const auto read = [this](Pgno pgno) -> Result<ByteView> { return page(pgno); };
    const auto read_old = [](Pgno) -> Result<ByteView> { return make_error(Errc::not_found, "gone"); };
    const auto pages = static_cast<std::uint32_t>(image_.size() / kPageBytes);
    {
      MutexLock lock(database_->commit_mutex());
      must(database_->commit({kPageBytes, pages, changed, read, read_old, {}}, Epoch(1), NodeId(1)));
    }
    must(database_->sync());
  }

  /// Stands in for the retention of the change log.
  void empty_change_log() {
    MutexLock lock(database_->commit_mutex());
    storage::RecordInfo base = *database_->log().last();
    base.base = true;
    base.length = 0;
    must(database_->rebase(base, [this](Pgno pgno) { return ltx::page_checksum(pgno, page(pgno)); }));
  }

  Result<void> read_page(Pgno pgno, ByteSpan out) override {
    std::ranges::copy(page(pgno), out.begin());
    return {};
  }

 private:
  void execute(const std::string& sql) {
    CHECK(sqlite3_exec(db_, sql.c_str(), nullptr, nullptr, nullptr) == SQLITE_OK);
  }
  ByteView page(Pgno pgno) const {
    return ByteView(image_).subspan((pgno.value() - 1) * std::size_t{kPageBytes}, kPageBytes);
  }
  Bytes noise(std::size_t size) {
    Bytes bytes(size, std::byte{'\n'});
    for (std::size_t at = 0; at + 8 <= size; at += 8) store_le<std::uint64_t>(&bytes[at], random_());
    return bytes;
  }

  std::mt19937_64 random_{1};
  sqlite3* db_ = nullptr;
  Bytes image_;
  const std::shared_ptr<storage::Database> database_;
  PublishedFiles files_;
};

/// Calls the uploaders and maintainers at the times at which a Destination does.
class Server {
 public:
  Server(storage::Store& local, CountingStore& remote, Application& application, bool is_awaited)
      : remote_(remote),
        application_(application),
        is_awaited_(is_awaited),
        term_(local, remote, kDatabase, Policy(),
              {7, {{Epoch(1), 1, NodeId(1), storage::EpochStart::election}}}) {
    must(term_.keeper.load(false));
  }

  void run_second(std::int64_t second) {
    const std::int64_t now_ms = term_.local.clock().wall_ms();
    term_.tree.changed();
    term_.recorder.manifest_changed();
    if (is_awaited_ || now_ms >= upload_due_ms_ || second % kSecondsPerHour == 0) {
      must(term_.upload(!std::exchange(has_uploaded_, true)));
      upload_due_ms_ = now_ms + term_.policy.interval_with_files_ms();
    }
    if (second % 10 == 0) must(term_.keeper.save());
    if (now_ms >= maintenance_due_ms_) maintenance_due_ms_ = must(term_.maintainer.run());
    if (second % 60 == 0) ++remote_.puts;  // the heartbeat
    if (second % kSecondsPerHour == 0) application_.empty_change_log();
    if (term_.tree.uploaded_identity() >= compacted_ + TreeMaintainer::kPointsPerMerge)
      must(term_.tree_maintainer.compact((compacted_ = term_.tree.uploaded_identity()) >> 32));
    if (second % kSecondsPerHour == 0) must(term_.tree_maintainer.expire());
    maintenance_due_ms_ = std::min(maintenance_due_ms_, term_.policy.compaction_due_ms(1, now_ms));
    if (second % (24 * kSecondsPerHour) == 12 * kSecondsPerHour) verify(now_ms);
  }

 private:
  void verify(std::int64_t now_ms) {
    must(term_.tree.upload({.check = true}, TreeUploader::Adoption::allowed));
    const Reading reading{now_ms - Policy::kDay, static_cast<std::uint64_t>(now_ms / Policy::kDay)};
    CHECK(must(check_history(
                   remote_, [this] { return Result<History>(term_.history()); }, std::nullopt, reading))
              .lost.empty());
  }

  CountingStore& remote_;
  Application& application_;
  const bool is_awaited_;
  SimulatedTerm term_;
  std::uint64_t compacted_ = 0;
  bool has_uploaded_ = false;
  std::int64_t upload_due_ms_ = 0;
  std::int64_t maintenance_due_ms_ = 0;
};

int live(const std::vector<std::string>& arguments) {
  const std::int64_t first_ms = std::stoll(arguments.at(2));
  const std::int64_t to = std::stoll(arguments.at(3)) * kSecondsPerHour;
  const std::int64_t counted_from = std::max<std::int64_t>(0, to - 24 * kSecondsPerHour);
  silence_logging();
  SimulatedClock clock;
  clock.ms = first_ms;
  CountingStore remote(clock);
  const test::TempDir directory(test::TempDir::memory_parent());
  storage::StoreOptions options;
  options.data_dir = directory.file("data");
  const auto local = must(storage::Store::open(real_file_system(), clock, options));
  Application application(*local, directory.file("."));
  std::optional<Server> server;
  for (std::int64_t second = 0; second < to; ++second) {
    // The last commit of each 30 seconds is uploaded after their end, which is the harder case for
    // compaction.
    clock.ms = first_ms + second * 1000 + 990;
    application.work(second);
    if (second == counted_from) remote.puts = remote.lists = remote.gets = 0;
    application.capture();
    if (!server) server.emplace(*local, remote, application, arguments.at(1) == "backup");
    clock.ms += 50;
    server->run_second(second);
  }
  std::cout << fmt::format(R"({{"seconds": {}, "PUT": {}, "LIST": {}, "GET": {}}})", to - counted_from,
                           remote.puts.load(), remote.lists.load(), remote.gets.load())
            << std::endl;
  remote.save(arguments.at(4));
  return 0;
}

}  // namespace
}  // namespace sluice::backup::testing

int main(int argc, char** argv) {
  return sluice::backup::testing::live({argv, argv + argc});
}
