#include "tests/fault/powerloss/primary_node.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>

#include "fuse/capture/lost_databases.h"
#include "storage/boot.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/decoder.h"
#include "storage/mount_access.h"
#include "storage/sqlite/database_header.h"
#include "storage/tree/ordinary_files.h"
#include "tests/fault/powerloss/app_mount.h"

namespace sluice::powerloss {

using storage::Database;

/// Members that have every change set as soon as it may be sent.
class InstantQuorum final : public storage::QuorumWaiter {
 public:
  storage::SyncMode needed(std::string_view) const override { return {2}; }
  Duration timeout() const override { return std::chrono::seconds(5); }
  Result<void> wait(const std::string&, Txid, MonotonicTime) override { return {}; }
  MonotonicTime progress_deadline(const std::string&, Txid) override { return kLongAgo; }
  Result<void> wait_for_database(const std::string&, Txid, storage::SyncMode) override { return {}; }
  Result<void> wait_for_manifest(storage::Manifest::Cursor, storage::SyncMode) override { return {}; }
  bool are_tree_changes_cancelled() const override { return false; }
};

class PrimaryNode::Access final : public storage::MountAccess {
 public:
  explicit Access(std::string root) : root_(std::move(root)) {}
  Result<UniqueFd> open(const std::string& path, int flags, unsigned mode) override {
    UniqueFd fd(::open(backing_path(path).c_str(), flags | O_CLOEXEC, mode));
    if (!fd) return errno_error("open " + path, errno);
    return fd;
  }
  Result<UniqueFd> open_backing(const std::string& path, int flags, unsigned mode) override {
    return open(path, flags, mode);
  }
  Result<void> truncate(int fd, std::uint64_t size) override {
    if (::ftruncate(fd, static_cast<off_t>(size)) != 0) return errno_error("ftruncate", errno);
    return {};
  }
  void invalidate(const std::string&, std::uint64_t, std::uint64_t) override {}
  void invalidate_entry(const std::string&) override {}
  std::string backing_path(const std::string& path) const override { return root_ + "/" + path; }
  bool passthrough() const override { return true; }

 private:
  const std::string root_;
};

PrimaryNode::PrimaryNode(std::string data, std::string prefix, ShipObserver* observer, bool has_quorum)
    : data_(std::move(data)),
      prefix_(std::move(prefix)),
      has_quorum_(has_quorum),
      observer_(observer),
      pool_(std::make_unique<SteppedPool>()) {}

PrimaryNode::~PrimaryNode() {
  // Emulates a kill: no final capture and no notifications.
  AppMount::instance().serve(prefix_, data_ + "/fs", nullptr);
  if (capture_) {
    allow_wakeups(true);
    capture_->release_mount();
    capture_->stop();
  }
  pool_.reset();
  capture_.reset();
  store_.reset();
}

std::string PrimaryNode::start() {
  allow_wakeups(false);
  storage::StoreOptions options;
  options.data_dir = data_;
  options.retention = {.max_age_ms = 10, .max_bytes = 200'000};
  options.database.log.segment_size = 32 * 1024;
  options.database.checkpoint_bytes = 64 * 1024;
  auto store = storage::Store::open(real_file_system(), stepped_clock(), options);
  if (store.has_error()) return store.error().to_string();
  store_ = std::move(*store);
  for (const auto& [name, error] : fuse::find_lost_databases(*store_)) {
    // The operator's `sluice repair adopt`.
    withheld_[name] = error.message;
    if (const auto marked = store_->markers().create(storage::Marker::rescan, name); marked.has_error())
      return marked.error().to_string();
  }
  store_->set_observer(this);
  access_ = std::make_unique<Access>(data_ + "/fs");
  static InstantQuorum quorum;
  fuse::CaptureOptions capture_options;
  capture_options.quorum = has_quorum_ ? &quorum : nullptr;
  capture_options.holds_all_commits = false;
  capture_ = fuse::Capture::create(*store_, pool_->pool(), capture_options);
  const auto recovered = capture_->recover();
  if (recovered.has_error()) return recovered.error().to_string();
  AppMount::instance().serve(prefix_, data_ + "/fs", capture_.get());
  const auto started = capture_->start(*access_);
  return started.has_error() ? started.error().to_string() : std::string();
}

void PrimaryNode::stop() {
  pool_->drain();
  allow_wakeups(true);
  capture_->release_mount();
  capture_->stop();
  pool_.reset();  // the pool may still hold capture tasks
  capture_.reset();
  for (const auto& database : store_->list())
    (void)database->maintain(store_->options().retention, Database::Checkpoint::now);
  pool_.reset();
  store_.reset();
}

void PrimaryNode::capture(const std::string& database) {
  (void)capture_->capture_now(database);
}

void PrimaryNode::maintain(const std::string& name, bool checkpoint) {
  const auto database = store_->find(name);
  if (database == nullptr) return;
  (void)database->maintain(store_->options().retention,
                           checkpoint ? Database::Checkpoint::now : Database::Checkpoint::if_due);
}

std::string PrimaryNode::fault(const std::string& name) {
  const auto database = store_->find(name);
  return database == nullptr ? std::string() : database->fault();
}

Pos PrimaryNode::position(const std::string& name) {
  const auto database = store_->find(name);
  return database == nullptr ? Pos{} : database->pos();
}

Pos PrimaryNode::position_at(const std::string& name, Txid txid) {
  const auto database = store_->find(name);
  return database == nullptr ? Pos{} : database->log().position_at(txid).value_or(Pos{});
}

bool PrimaryNode::started_over_after(const std::string& name, Txid txid) {
  const auto database = store_->find(name);
  return database != nullptr && database->log().first_readable() > txid;
}

void PrimaryNode::on_durable(Database& database) {
  if (observer_ == nullptr) return;
  Txid& last = shipped_[database.name()].first;
  std::int64_t& count = shipped_[database.name()].second;
  const Txid durable = database.log().sendable();
  if (durable <= last) return;
  const auto seen = database.log().for_each(last.next(), [&](const storage::ChangeLog::Handle& handle) {
    if (handle.info.base || handle.info.pos.txid > durable) return true;
    const auto source = [&](std::uint64_t offset, ByteSpan out) -> Result<void> {
      TRY_ASSIGN(const std::size_t n, handle.file->read_at(handle.offset + offset, out));
      return n == out.size() ? Result<void>() : Result<void>(make_error(Errc::corrupt, "short"));
    };
    const auto decoded =
        ltx::decode(source, handle.info.length, [&](Pgno pgno, ByteView page) -> Result<void> {
          if (pgno == Pgno(1)) count = load_be<std::uint32_t>(page.data() + 60);
          return {};
        });
    return decoded.has_value();
  });
  const auto pos = database.log().position_at(durable);
  if (seen.has_error() || !pos) return;
  last = durable;
  observer_->shipped(database.name(), *pos, count);
}

std::string PrimaryNode::check_content(const std::string& name) {
  const auto database = store_->find(name);
  const std::string path = store_->backing_path(name);
  if (database == nullptr)
    return exists(path) && load(path).size() != 0 ? "a database that no log knows" : "";
  {
    Connection sql(prefix_ + "/" + name, false);
    if (sql.open_code() == SQLITE_OK) (void)sql.value("pragma wal_checkpoint(truncate)");
  }
  capture(name);
  // Without syncs, a first transaction can leave bytes that pages would lose. They stay an ordinary file.
  if (database->deleted() && storage::is_ordinary_file(*store_, name)) return "";
  Bytes content = load(path);
  const auto header = sqlite::parse_database_header(content);
  std::uint32_t pages = 0;
  if (header.has_value()) {
    pages = static_cast<std::uint32_t>((content.size() + header->page_size - 1) / header->page_size);
    // In WAL mode, SQLite's next commit uses the file length, regardless of the size in page 1.
    if (!header->is_wal() && header->count_valid()) pages = std::min(pages, header->page_count);
  }
  if (pages != database->page_count())
    return fmt::format("{} pages, at {} there are {}", pages, database->pos(), database->page_count());
  if (pages == 0) return "";
  const std::uint32_t page_size = database->page_size();
  if (header->page_size != page_size) return "another page size";
  // SQLite reads the unwritten part of a partially copied page as zeros.
  if (content.size() + page_size <= std::size_t{pages} * page_size)
    return fmt::format("{} bytes only", content.size());
  content.resize(std::size_t{pages} * page_size);
  Checksum total = kEmptyChecksum;
  MutexLock lock(database->commit_mutex());
  for (std::uint32_t p = 1; p <= pages; ++p) {
    const Checksum sum =
        ltx::page_checksum(Pgno(p), ByteView(content).subspan(std::size_t{p - 1} * page_size, page_size));
    const Checksum known = database->checksums().get(Pgno(p));
    if (known != Checksum{} && known != sum)
      return fmt::format("page {} is not what its checksum says, at {}", p, database->pos());
    total = ltx::toggle(total, sum);
  }
  return total == database->pos().checksum ? ""
                                           : fmt::format("the content is not that of {}", database->pos());
}

std::string PrimaryNode::check_pages(const std::string& name) {
  const auto database = store_->find(name);
  const bool readable = sqlite::parse_database_header(load(store_->backing_path(name))).has_value();
  if (database == nullptr || database->page_count() == 0 || !readable)
    return "";  // then replicas stay where they are
  MutexLock lock(database->commit_mutex());
  Bytes page(database->page_size());
  Checksum total = kEmptyChecksum;
  for (std::uint32_t p = 1; p <= database->page_count(); ++p) {
    const auto read = database->page_source()->read_page(Pgno(p), page);
    if (read.has_error()) return read.error().code == Errc::busy ? "" : read.error().to_string();
    total = ltx::toggle(total, ltx::page_checksum(Pgno(p), page));
  }
  return total == database->pos().checksum
             ? ""
             : fmt::format("the damaged content is not that of {}", database->pos());
}

void storage_boot(std::uint64_t number) {
  storage::set_boot_number_for_tests(number);
}

void make_directory(const std::string& path) {
  if (::mkdir(path.c_str(), 0755) != 0 && errno != EEXIST) std::abort();
}

bool exists(const std::string& path) {
  return ::access(path.c_str(), F_OK) == 0;
}

}  // namespace sluice::powerloss
