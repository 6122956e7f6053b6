// A store in memory that injects faults, and a primary whose database consists of generated pages.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <thread>

#include "backup/maintenance/maintainer.h"
#include "backup/restore/replay.h"
#include "backup/upload/uploader.h"
#include "storage/store.h"
#include "tests/support/temp_dir.h"

namespace sluice::backup::testing {

class ManualClock final : public Clock {
 public:
  MonotonicTime now() const override { return MonotonicTime(std::chrono::milliseconds(ms_)); }
  std::int64_t wall_ms() const override { return ms_ + error_ms_; }
  std::int64_t true_ms() const { return ms_; }
  void advance(std::int64_t ms) { ms_ += ms; }
  /// Makes the wall clock wrong by this much.
  void set_error(std::int64_t ms) { error_ms_ = ms; }

 private:
  std::atomic<std::int64_t> ms_{1'800'000'000'000};
  std::atomic<std::int64_t> error_ms_{0};
};

/// Faults apply only to calls from the thread that created the store, so `before_request` needs no mutex.
/// Where that thread shares requests with others, as in for_each_in_parallel(), a seed may not repeat
/// exactly.
class MemoryStore final : public ObjectStore {
 public:
  enum class Fault {
    none,
    refuse,         ///< the request fails without an effect
    lose_response,  ///< it takes effect and fails
    delay,          ///< it fails, and a write takes effect at the next deliver_delayed()
  };
  explicit MemoryStore(Clock& clock) : clock_(clock) {}

  /// Runs before each request, and may use the store itself.
  std::function<Fault()> before_request;
  /// Runs on any thread before an object is stored. Its error refuses the write.
  std::function<Result<void>(const std::string& key)> before_write;
  void deliver_delayed();
  /// For a `before_request` that plays another node or another thread. Runs `work` on a new thread, which
  /// holds none of the caller's mutexes and receives the faults, and waits for it.
  void run_on_other_thread(const std::function<void()>& work);
  /// For tests that damage an object. No request may be running.
  Bytes& content(const std::string& key) { return objects_.at(key).first; }

  const std::string& url() const override { return url_; }
  std::string level_directory(int level) const override { return fmt::format("{:04x}/", level); }
  Result<void> prepare_for_writing() override { return {}; }
  bool has_conditional_writes() const override { return is_conditional; }
  Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) override;
  Result<std::vector<std::string>> list_directories(const std::string& directory) override;
  Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) override;
  Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t,
                                               IfExists if_exists) override;
  Result<void> remove(const std::vector<std::string>& keys) override;
  void cancel() override {}
  std::uint64_t requests() const override { return requests_; }
  std::uint64_t bytes_read() const { return bytes_read_; }

  bool is_conditional = true;  ///< if false, deliver_delayed() replaces objects
  std::atomic<std::uint64_t> creations{0};
  std::atomic<std::uint64_t> listings{0};

 private:
  class Writer;
  Fault begin_request();
  Result<void> store(const std::string& key, const Bytes& bytes, IfExists if_exists);

  Clock& clock_;
  const std::string url_ = "memory:";
  std::atomic<std::thread::id> owner_{std::this_thread::get_id()};
  std::atomic<std::uint64_t> requests_{0};
  std::atomic<std::uint64_t> bytes_read_{0};
  Mutex mutex_;
  std::map<std::string, std::pair<Bytes, std::int64_t>> objects_;
  std::vector<std::pair<std::string, Bytes>> delayed_;
};

/// A database file; no bytes if it is deleted.
struct Image {
  std::uint32_t page_size = 512;
  Bytes bytes;
  std::uint32_t pages() const { return static_cast<std::uint32_t>(bytes.size() / page_size); }
  bool operator==(const Image& other) const {
    return bytes == other.bytes && (bytes.empty() || page_size == other.page_size);
  }
};

/// Returns `image` with `pages` pages, of which the new ones and a few others have content from `seed`.
Image changed(Image image, std::uint32_t pages, std::uint64_t seed);

/// Collects a replay in memory.
class ImageConsumer final : public PageConsumer {
 public:
  /// Runs when a plan begins.
  std::function<void()> on_begin;
  Image image;

  Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan& plan) override;
  Result<void> page(Pgno pgno, ByteView content) override;
  Result<Checksum> end() override { return table_.end(); }

 private:
  ChecksumTable table_;
};

/// Restore points in memory, whose progress is the passing of time. Thread-safe.
class TestHistory {
 public:
  TestHistory(Clock& clock, const Policy& policy);
  /// Adds a point that has only this version, without any kept points.
  void add(const std::string& name, const Version& version) EXCLUDES(mutex_);
  Needs needs(const std::string& name) EXCLUDES(mutex_);
  History get() EXCLUDES(mutex_);

 private:
  void advance() REQUIRES(mutex_);

  Clock& clock_;
  const std::int64_t began_ms_ = clock_.wall_ms();
  Mutex mutex_{"TestHistory"};
  History history_ GUARDED_BY(mutex_);
};

/// A node with one database, and its uploader and maintainer.
class TestNode final : public storage::PageSource {
 public:
  static constexpr const char* kName = "app.db";
  TestNode(ObjectStore& remote, Clock& clock, const Policy& policy);
  ~TestNode() override;

  /// Makes the node a primary, or restarts its uploader and maintainer. Epochs above 1 have quorum commits.
  void lead(Epoch epoch, storage::EpochStart start = storage::EpochStart::election);
  /// Takes the lineage and the restore points of `other`. Call lead() next.
  void follow(const TestNode& other) {
    std::tie(lineage_, history_) = std::tie(other.lineage_, other.history_);
  }
  /// A tentative commit waits for a quorum.
  void commit(const Image& image, bool tentative = false);
  /// Empties the change log, as a large import does.
  void restart_log();
  /// Each upload is a restore point.
  Result<bool> upload(const UploadRequest& request = {}, std::uint32_t owner = 1000);

  const Image& image() const { return image_; }
  const storage::Lineage& lineage() const { return lineage_; }
  storage::Store& store() { return *store_; }
  TestHistory& history() { return *history_; }
  storage::Database& database() { return *database_; }
  /// The points that the uploader has reported as kept.
  const std::vector<DatabasePoint>& kept() const { return kept_; }
  Maintainer& maintainer() { return *maintainer_; }
  Result<void> read_page(Pgno pgno, ByteSpan out) override;

 private:
  ByteView page(Pgno pgno) const;

  const Archive archive_;
  Clock& clock_;
  const Policy policy_;
  std::shared_ptr<TestHistory> history_ = std::make_shared<TestHistory>(clock_, policy_);
  test::TempDir directory_{test::TempDir::memory_parent()};
  std::unique_ptr<storage::Store> store_;
  std::shared_ptr<storage::Database> database_;
  Image image_;
  storage::Lineage lineage_;
  std::optional<RenameIndex> renames_;
  std::vector<DatabasePoint> kept_;
  std::optional<UploadContext> context_;
  std::optional<Uploader> uploader_;
  std::optional<Maintainer> maintainer_;
};

}  // namespace sluice::backup::testing
