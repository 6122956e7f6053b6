#include "fuse/capture/capture.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <map>
#include <set>
#include <vector>

#include "base/log.h"
#include "base/parallel.h"
#include "fuse/capture/captured_database.h"
#include "fuse/capture/recovery.h"
#include "fuse/capture/tailer.h"

namespace sluice::fuse {
namespace {

constexpr auto kUnjournaledDelay = std::chrono::milliseconds(30);
/// The application itself comes first: SQLite's recoveries of two databases that share a super-journal
/// disturb each other (one removes it under the other, which then says IOERR_DELETE_NOENT or CANTOPEN).
constexpr auto kAbandonedDelay = std::chrono::seconds(1);
constexpr auto kUnpublishedDelay = std::chrono::seconds(1);
/// Databases that are synced one by one, side by side. One sync of the file system is less than more of them,
/// but waits for what others have written there, too.
constexpr std::size_t kSyncEverything = 256;
/// So many databases can commit at once when they wait for other members; the next ones wait for a thread.
constexpr std::size_t kWaitingThreads = 256;
constexpr auto kAbandonedRetryDelay = std::chrono::seconds(10);

class CaptureImpl final : public Capture {
 public:
  CaptureImpl(storage::Store& store, ThreadPool& pool, CaptureOptions options)
      : options_(std::move(options)),
        context_{store, pool, options_, counters_},
        file_system_(::open(store.data_dir().c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC)),
        tailer_(
            options_, [](const auto& database) { database->schedule_capture(); },
            [this](const auto& database, Timer timer) { timer_due(database, timer); }) {
    if (options_.gate != nullptr) waiting_ = std::make_unique<ThreadPool>("commit", kWaitingThreads);
  }
  ~CaptureImpl() override { stop(); }

  Result<void> recover() override;
  Result<void> start(storage::MountAccess& access) override;
  Result<void> capture_now(const std::string& name) override;
  void release_mount() override {
    context_.stopping.store(true);
    for (const DatabasePtr& database : list()) database->release_mount_files();
  }
  const CaptureCounters& counters() const override { return counters_; }
  void refuse_commits(bool refuse) override { context_.refuse_commits.store(refuse); }
  std::set<std::string> hand_over(const std::set<std::string>& in_use) override;
  void stop() override;

  bool can_run_inline(const Op& op) override;
  int run(const Op& op, FunctionRef<int()> perform) override;
  void opened(const Op& op) override;
  void released(const Op& op) override;
  bool writable() const override { return true; }
  bool changes_side_files() const override { return false; }
  bool needs_wal_writes(std::string_view name) override {
    return options_.gate != nullptr && options_.gate->gates(name);
  }
  ThreadPool* pool_for(const Op& op) override;

 private:
  using DatabasePtr = std::shared_ptr<CapturedDatabase>;

  DatabasePtr find(std::string_view name) EXCLUDES(mutex_);
  Result<DatabasePtr> open_database(std::string_view name) EXCLUDES(mutex_);
  void make_durable(const std::vector<DatabasePtr>& behind);
  std::set<std::string> capture_at_stop();
  DatabasePtr database_of(const Op& op);
  std::vector<DatabasePtr> list() EXCLUDES(mutex_);
  std::vector<DatabasePtr> below(std::string_view directory) EXCLUDES(mutex_);
  int may_open(const Op& op);
  bool is_unserved(std::string_view path) const;
  std::vector<DatabasePtr> replaced_by(const Op& op, const std::vector<DatabasePtr>& moved,
                                       const DatabasePtr& source) EXCLUDES(mutex_);
  int rename(const Op& op, FunctionRef<int()> perform);
  void disappeared(const DatabasePtr& database);
  void appeared(const std::string& path);
  int remove_super_journal(const Op& op, FunctionRef<int()> perform);
  void count_writer(const Op& op, int change) EXCLUDES(mutex_);
  bool being_written(const std::string& name) EXCLUDES(mutex_);
  void roll_back_abandoned(const DatabasePtr& database);
  void capture_unjournaled(const DatabasePtr& database);
  void timer_due(const DatabasePtr& database, Timer timer);
  void wake(const DatabasePtr& database) {
    tailer_.wake(database, context_.store.backing_path(database->name()) + "-wal");
  }

  const CaptureOptions options_;
  CaptureCounters counters_;
  CaptureContext context_;
  const UniqueFd file_system_;
  Tailer tailer_;
  std::map<std::string, Error> unserved_;  ///< their change log is damaged; constant after recover()
  // Waits for clients of ours whose requests may need the pool: so it cannot be the pool.
  ThreadPool rollback_{"rollback", 1};
  std::unique_ptr<ThreadPool> waiting_;  ///< for commits that wait for other members
  Mutex mutex_;
  std::map<std::string, DatabasePtr, std::less<>> databases_ GUARDED_BY(mutex_);
  std::map<std::string, int, std::less<>> writers_ GUARDED_BY(mutex_);  ///< write-only handles by path
  bool stopped_ GUARDED_BY(mutex_) = false;
};

CaptureImpl::DatabasePtr CaptureImpl::find(std::string_view name) {
  MutexLock lock(mutex_);
  const auto it = databases_.find(name);
  return it == databases_.end() ? nullptr : it->second;
}

std::vector<CaptureImpl::DatabasePtr> CaptureImpl::list() {
  return below({});
}

std::vector<CaptureImpl::DatabasePtr> CaptureImpl::below(std::string_view directory) {
  MutexLock lock(mutex_);
  std::vector<DatabasePtr> found;
  for (const auto& [name, database] : databases_) {
    const bool inside = directory.empty() || (name.size() > directory.size() && name.starts_with(directory) &&
                                              name[directory.size()] == '/');
    if (inside) found.push_back(database);
  }
  return found;
}

Result<CaptureImpl::DatabasePtr> CaptureImpl::open_database(std::string_view name) {
  if (DatabasePtr known = find(name)) return known;
  TRY_ASSIGN(auto database, context_.store.open_database(std::string(name)));
  auto captured = std::make_shared<CapturedDatabase>(context_, std::move(database));
  MutexLock lock(mutex_);
  return databases_.try_emplace(std::string(name), std::move(captured)).first->second;
}

// What happens to a file without a name concerns only those who still have it open.
CaptureImpl::DatabasePtr CaptureImpl::database_of(const Op& op) {
  if (op.unlinked) return nullptr;
  switch (op.file) {
    case FileKind::database:
    case FileKind::journal:
    case FileKind::wal:
    case FileKind::shm:
      break;
    default:
      return nullptr;
  }
  if (op.database.empty() || is_unserved(op.database)) return nullptr;
  if (DatabasePtr known = find(op.database)) return known;
  auto opened = open_database(op.database);
  if (opened.has_value()) return *opened;
  LOG_ERROR("{}: cannot be replicated: {}", op.database, opened.error().message);
  return nullptr;
}

Result<void> CaptureImpl::recover() {
  const CleanStop clean = read_clean_stop(context_.store);
  TRY_ASSIGN(std::vector<std::string> names, find_database_files(context_.store));
  for (const auto& database : context_.store.list()) names.push_back(database->name());
  for (const auto& [name, error] : options_.refused) names.push_back(name);
  std::sort(names.begin(), names.end());
  names.erase(std::unique(names.begin(), names.end()), names.end());
  // Nothing can be captured of them. What their files have stays there, to be captured when there is a log
  // again.
  unserved_ = context_.store.damaged();
  for (const auto& [name, error] : unserved_) LOG_ERROR("{}: not served: {}", name, error.message);
  std::erase_if(names, [this](const std::string& name) { return unserved_.contains(name); });
  TRY(for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    const std::string& name = names[i];
    TRY_ASSIGN(const DatabasePtr database, open_database(name));
    const auto refused = options_.refused.find(name);
    const std::string_view rescan_reason = clean.rescan_reason(context_.store, name);
    const Result<void> recovered =
        refused != options_.refused.end() ? Result<void>(refused->second) : database->recover(rescan_reason);
    if (!recovered.has_error()) return {};
    // Whoever is the reason for a refusal may go on changing its files.
    if (refused != options_.refused.end() || !rescan_reason.empty()) database->compare_at_next_start();
    database->refuse(recovered.error());  // the others can be served
    return {};
  }));
  TRY(forget_clean_stop(
      context_.store));               // not before: a start that dies in between has the same doubts again
  if (!options_.clients_connected) {  // else the tail does it: clients wait
    // I2 for what the last run left: nothing is served before it is on disk.
    std::vector<DatabasePtr> behind = list();
    std::erase_if(behind, [](const DatabasePtr& database) { return database->is_durable(); });
    make_durable(behind);
  }
  return context_.store.note_recovered();
}

// No client is there, at the start or at the end.
void CaptureImpl::make_durable(const std::vector<DatabasePtr>& behind) {
  // The kernel tells a failed write-back once to each descriptor that was there before: ours has to be as old
  // as the writes.
  const bool everything = behind.size() > kSyncEverything &&
                          context_.store.fs().sync_everything(context_.store.data_dir()).has_value() &&
                          ::syncfs(file_system_.get()) == 0;
  (void)for_each_in_parallel(behind.size(), [&](std::size_t i) -> Result<void> {
    const Result<void> durable = behind[i]->all_captured(everything);
    if (durable.has_error()) behind[i]->refuse(durable.error());
    return {};
  });
}

Result<void> CaptureImpl::start(storage::MountAccess& access) {
  context_.plain.store(!access.passthrough());
  context_.access.store(&access);
  TRY(tailer_.start());
  for (const DatabasePtr& database : list()) {
    if (options_.clients_connected) {
      wake(database);
      // Whose process lives is going on with it.
      if (database->has_hot_journal()) tailer_.schedule(database, Timer::abandoned_journal, kAbandonedDelay);
      if (database->unjournaled_pending()) tailer_.schedule(database, Timer::unjournaled, kUnjournaledDelay);
      continue;
    }
    if (!database->has_hot_journal()) {
      if (database->has_wal()) wake(database);
      continue;
    }
    if (!options_.recover_client) continue;
    rollback_.post([this, database] {
      const Result<void> rolled_back = options_.recover_client(database->name());
      if (rolled_back.has_error())
        LOG_WARN("{}: hot journal: {}", database->name(), rolled_back.error().message);
      wake(database);
    });
  }
  return {};
}

void CaptureImpl::stop() {
  {
    MutexLock lock(mutex_);
    if (stopped_) return;
    stopped_ = true;
  }
  rollback_.stop();
  if (waiting_) waiting_->stop();
  tailer_.stop();
  const bool mounted = context_.access.exchange(nullptr) != nullptr;
  const std::set<std::string> unclean = capture_at_stop();
  if (mounted) {
    const Result<void> noted = note_clean_stop(context_.store, unclean);
    if (noted.has_error()) LOG_WARN("{}", noted.error().message);
  }
  MutexLock lock(mutex_);
  databases_.clear();
}

std::set<std::string> CaptureImpl::hand_over(const std::set<std::string>& in_use) {
  {
    MutexLock lock(mutex_);
    if (std::exchange(stopped_, true)) return {};
  }
  rollback_.stop();
  tailer_.stop();
  context_.stopping.store(true);  // nothing stays open through the mount
  std::vector<DatabasePtr> databases = list();
  Mutex mutex;
  std::set<std::string> unclean;
  (void)for_each_in_parallel(databases.size(), [&](std::size_t i) -> Result<void> {
    const Result<void> done = databases[i]->hand_over(in_use.contains(databases[i]->name()));
    if (!done.has_error()) return {};
    LOG_ERROR("{}: its last commits could not be captured: {}", databases[i]->name(), done.error().message);
    MutexLock lock(mutex);
    unclean.insert(databases[i]->name());
    return {};
  });
  context_.access.store(nullptr);
  databases.clear();
  {
    MutexLock lock(mutex_);
    databases_.clear();
  }
  context_.presence->await_none();  // tasks on the pool
  return unclean;
}

// Returns databases of which not all that the applications did is captured, and on disk.
std::set<std::string> CaptureImpl::capture_at_stop() {
  std::vector<DatabasePtr> databases = list();
  std::set<std::string> unclean;
  for (const DatabasePtr& database : databases) unclean.insert(database->name());
  // Those that fail take no part in the next step.
  const auto each = [&databases](Result<void> (CapturedDatabase::*step)()) {
    (void)for_each_in_parallel(databases.size(), [&](std::size_t i) -> Result<void> {
      const Result<void> done = (*databases[i].*step)();
      if (!done.has_error()) return {};
      LOG_WARN("{}: stopping: {}", databases[i]->name(), done.error().message);
      databases[i] = nullptr;
      return {};
    });
    std::erase(databases, nullptr);
  };
  each(&CapturedDatabase::capture_at_stop);
  make_durable(databases);
  each(&CapturedDatabase::end);
  for (const DatabasePtr& database : databases) unclean.erase(database->name());
  return unclean;
}

Result<void> CaptureImpl::capture_now(const std::string& name) {
  const DatabasePtr database = find(name);
  if (database == nullptr) {
    MutexLock lock(mutex_);
    if (stopped_)
      return make_error(Errc::unavailable, "this node ceases to be the primary just now; try again");
    return make_error(Errc::not_found, "no database " + name);
  }
  // Not if somebody is in the middle of it: then it is not committed.
  if (database->unjournaled_pending() && !being_written(name)) (void)database->capture_unjournaled();
  return database->capture_and_sync();
}

bool CaptureImpl::can_run_inline(const Op& op) {
  if (op.kind == OpKind::rename || op.file == FileKind::super_journal) return false;
  if (op.kind == OpKind::open || op.kind == OpKind::create) {
    if (op.own) return true;  // a pool thread may be waiting for it
    const DatabasePtr known = find(op.database);
    return known == nullptr || !known->reads_mount();
  }
  const DatabasePtr database = database_of(op);
  return database == nullptr || database->can_run_inline(op);
}

ThreadPool* CaptureImpl::pool_for(const Op& op) {
  if (waiting_ == nullptr || op.kind == OpKind::rename) return nullptr;
  if (op.file == FileKind::super_journal) return waiting_.get();
  const DatabasePtr database = find(op.database);
  return database != nullptr && database->gated() ? waiting_.get() : nullptr;
}

int CaptureImpl::run(const Op& op, FunctionRef<int()> perform) {
  if (op.kind == OpKind::rename) return rename(op, perform);
  if (op.kind == OpKind::open || op.kind == OpKind::create) return may_open(op);
  if (op.file == FileKind::super_journal) return remove_super_journal(op, perform);
  if (op.kind == OpKind::unlink && op.file == FileKind::database && context_.refuse_commits) return EIO;
  const DatabasePtr database = database_of(op);
  if (database == nullptr) return op.database.empty() || op.unlinked ? perform() : EIO;
  const int rc = database->run(op, perform);
  const bool may_change_file =
      op.file == FileKind::database || (op.file == FileKind::wal && op.database_in_use);
  if (may_change_file && rc == 0 && database->unjournaled_pending()) {
    tailer_.schedule(database, Timer::unjournaled, kUnjournaledDelay);
  }
  if (op.kind == OpKind::unlink && database->missed_replacement()) wake(database);
  return rc;
}

// I9: through an open -wal a database could be written without us.
int CaptureImpl::may_open(const Op& op) {
  if (!op.database.empty() && is_unserved(op.database)) return EIO;
  const DatabasePtr database = op.database.empty() ? nullptr : find(op.database);
  return database != nullptr && database->refused() ? EIO : 0;
}

// The database itself, a file beside it, or a directory above it.
bool CaptureImpl::is_unserved(std::string_view path) const {
  return std::any_of(unserved_.begin(), unserved_.end(), [path](const auto& entry) {
    const std::string& name = entry.first;
    if (path.starts_with(name)) {
      const std::string_view rest = path.substr(name.size());
      return rest.empty() || rest == "-wal" || rest == "-shm" || rest == "-journal";
    }
    return name.starts_with(path) && name[path.size()] == '/';
  });
}

// A multi-database transaction commits when its super-journal goes: all its databases are captured before.
int CaptureImpl::remove_super_journal(const Op& op, FunctionRef<int()> perform) {
  if (op.kind != OpKind::unlink) return perform();
  const std::string path(op.path);
  for (const DatabasePtr& database : list()) {
    if (!database->journal_names(path)) continue;
    const int rc = database->capture_for_super_journal();
    if (rc != 0) return rc;
  }
  return perform();
}

// Names that are known, and will have other content. (Those that are not are compared when they are first
// met.)
std::vector<CaptureImpl::DatabasePtr> CaptureImpl::replaced_by(const Op& op,
                                                               const std::vector<DatabasePtr>& moved,
                                                               const DatabasePtr& source) {
  std::vector<DatabasePtr> replaced;
  const auto add = [&](DatabasePtr database) {
    if (database != nullptr) replaced.push_back(std::move(database));
  };
  const std::string to(op.new_path);
  for (const DatabasePtr& database : moved) add(find(to + database->name().substr(op.path.size())));
  if (op.file == FileKind::database || (op.replaces && op.replaced_kind == FileKind::database)) add(find(to));
  if (op.file != FileKind::database) add(source);  // loses its -wal or -journal
  return replaced;
}

int CaptureImpl::rename(const Op& op, FunctionRef<int()> perform) {
  const std::string from(op.path);
  const std::string to(op.new_path);
  if (is_unserved(from) || is_unserved(to) || context_.refuse_commits) return EIO;
  const std::vector<DatabasePtr> moved =
      op.file == FileKind::directory ? below(from) : std::vector<DatabasePtr>{};
  for (const DatabasePtr& database : moved) (void)database->capture_and_sync(false);
  const DatabasePtr source = op.file == FileKind::directory ? nullptr : database_of(op);
  if (source == nullptr && op.file == FileKind::database) return EIO;  // as in run()
  if (source != nullptr) (void)source->capture_and_sync(false);
  const std::vector<DatabasePtr> replaced = replaced_by(op, moved, source);
  for (const DatabasePtr& database : replaced) database->expect_replacement(true);
  const int rc = perform();
  if (rc != 0) {
    for (const DatabasePtr& database : replaced) database->expect_replacement(false);
    return rc;
  }
  for (const DatabasePtr& database : moved) {
    const std::string name = database->name();
    disappeared(database);
    appeared(to + name.substr(from.size()));
  }
  if (op.file == FileKind::database) {
    disappeared(source);
    appeared(to);
  } else if (source != nullptr) {
    source->content_replaced();  // it lost its -wal or -journal
    if (source->missed_replacement()) wake(source);
  }
  if (op.file != FileKind::database && op.replaces && op.replaced_kind == FileKind::database) appeared(to);
  return 0;
}

void CaptureImpl::disappeared(const DatabasePtr& database) {
  database->content_removed();
  tailer_.forget(database->name());
  if (database->missed_replacement()) wake(database);
}

// The path has a database that came there by rename.
void CaptureImpl::appeared(const std::string& path) {
  const auto database = open_database(path);
  if (database.has_error()) {
    LOG_ERROR("{}: cannot be replicated: {}", path, database.error().message);
    return;
  }
  (*database)->content_replaced();
  wake(*database);
}

void CaptureImpl::count_writer(const Op& op, int change) {
  if (!op.write_only) return;
  MutexLock lock(mutex_);
  const auto it = writers_.try_emplace(std::string(op.path), 0).first;
  it->second += change;
  if (it->second <= 0) writers_.erase(it);
}

bool CaptureImpl::being_written(const std::string& name) {
  MutexLock lock(mutex_);
  return writers_.contains(name);
}

void CaptureImpl::opened(const Op& op) {
  if (op.file == FileKind::plain || op.file == FileKind::database) count_writer(op, 1);
  const DatabasePtr database = database_of(op);
  if (database == nullptr || (op.own && database->reads_mount())) return;
  database->opened(op);
  if (!op.own && (op.file == FileKind::wal || op.file == FileKind::shm)) wake(database);
}

void CaptureImpl::released(const Op& op) {
  if (op.file == FileKind::plain || op.file == FileKind::database) count_writer(op, -1);
  const DatabasePtr database = database_of(op);
  if (database == nullptr) return;
  database->released(op);
  if (op.file != FileKind::database) {
    if (!op.own) wake(database);
    return;
  }
  const bool may_be_abandoned = op.write_access && !op.own;
  if (!op.write_only && !may_be_abandoned) return;
  const auto look = [this, database, write_only = op.write_only, may_be_abandoned] {
    if (write_only && database->unjournaled_pending())
      tailer_.schedule(database, Timer::unjournaled, Duration::zero());
    if (may_be_abandoned && database->journal_open())
      tailer_.schedule(database, Timer::abandoned_journal, kAbandonedDelay);
  };
  if (!database->reads_mount() || !context_.pool.post(look)) look();
}

// A process died in the middle of a rollback transaction. SQLite rolls it back when somebody opens the
// database; until then no snapshot can be taken of the pages it overwrote. So somebody does.
void CaptureImpl::roll_back_abandoned(const DatabasePtr& database) {
  if (!options_.recover_client) return;
  rollback_.post([this, database] {
    if (!database->abandoned_journal()) return;
    const Result<void> rolled_back = options_.recover_client(database->name());
    if (!rolled_back.has_error()) return;
    LOG_WARN("{}: abandoned journal: {}", database->name(), rolled_back.error().message);
    tailer_.schedule(database, Timer::abandoned_journal, kAbandonedRetryDelay);
  });
}

void CaptureImpl::capture_unjournaled(const DatabasePtr& database) {
  if (being_written(database->name())) return;  // its release schedules again
  context_.pool.post([this, database] {
    if (!database->capture_unjournaled()) tailer_.schedule(database, Timer::unjournaled, kUnjournaledDelay);
  });
}

void CaptureImpl::timer_due(const DatabasePtr& database, Timer timer) {
  switch (timer) {
    case Timer::unjournaled:
      return capture_unjournaled(database);
    case Timer::abandoned_journal:
      return roll_back_abandoned(database);
    case Timer::unpublished:
      if (database->poll()) return wake(database);
      if (database->has_unpublished()) tailer_.schedule(database, Timer::unpublished, kUnpublishedDelay);
      return;
  }
}

}  // namespace

std::unique_ptr<Capture> Capture::create(storage::Store& store, ThreadPool& pool, CaptureOptions options) {
  return std::make_unique<CaptureImpl>(store, pool, std::move(options));
}

}  // namespace sluice::fuse
