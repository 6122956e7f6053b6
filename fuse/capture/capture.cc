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
#include "fuse/capture/primary_tree.h"
#include "fuse/capture/recovery.h"
#include "fuse/capture/renamed_databases.h"
#include "fuse/capture/tailer.h"
#include "fuse/files/kind.h"
#include "fuse/name_refusal.h"
#include "storage/capture/commit.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/name_limits.h"
#include "storage/tree/ordinary_files.h"
#include "storage/tree/super_journal.h"

namespace sluice::fuse {
namespace {

constexpr auto kUnjournaledDelay = std::chrono::milliseconds(30);
constexpr auto kAbandonedDelay = std::chrono::milliseconds(200);
constexpr auto kUnpublishedDelay = std::chrono::seconds(1);
/// Above this many databases, one sync of the file system is cheaper, although it waits for unrelated writes.
constexpr std::size_t kSyncEverything = 256;
/// The number of databases that can wait for a quorum at the same time.
constexpr std::size_t kQuorumThreads = 256;
/// The number of directories in which an UNLINK can wait for an open at the same time.
constexpr std::size_t kOpenThreads = 64;

bool may_begin_copy(const Op& open) {
  return open.file == FileKind::database && !open.write_access && !open.own && !open.unlinked;
}

class CaptureImpl final : public Capture, SideFileObserver {
 public:
  CaptureImpl(storage::Store& store, ThreadPool& pool, CaptureOptions options)
      : options_(std::move(options)),
        context_{store, pool, options_, counters_},
        tailer_(
            options_, [](const auto& database) { database->scheduler().schedule(); },
            [this](const auto& database, Timer timer) { timer_due(database, timer); }) {
    (void)confined::open(store.fs().locate(store.data_dir()), O_RDONLY | O_DIRECTORY, 0, file_system_);
    context_.publish_files = [this] { tree_.publish_for_commit(); };
    context_.on_foreign_change = [this](const std::string& name, storage::ForeignChange change) {
      open_pool_.post([this, name, change] { follow_foreign_change(name, change); });
    };
    if (options_.quorum == nullptr) return;
    quorum_pool_ = std::make_unique<ThreadPool>("commit", kQuorumThreads);
    const bool waits_at_sync = options_.is_only_writer || !options_.holds_all_commits;
    tree_quorum_.emplace(store, *options_.quorum, *quorum_pool_,
                         waits_at_sync ? TreeQuorum::Waits::at_sync : TreeQuorum::Waits::each_call,
                         [this](const std::string& name, TreeQuorum::Moment moment) {
                           const DatabasePtr database = find(name);
                           return database != nullptr ? database->capture_for_quorum(moment) : Result<void>();
                         });
    tree_.use_quorum(&*tree_quorum_);
  }
  ~CaptureImpl() override { stop(); }

  Result<void> recover() override;
  Result<void> start(storage::MountAccess& access) override;
  Result<void> capture_now(const std::string& name) override;
  Result<void> check_logged(const std::string& name) override;
  void publish_files(storage::OpenFileRule rule) override { tree_.publish_all(rule); }
  Result<void> commit_root_attribute(const char* name, const std::optional<std::string>& value) override;
  Result<void> set_root_attribute(const char* name, const std::optional<std::string>& value) override;
  using Capture::capture_all;
  Result<void> capture_all(FunctionRef<bool(const storage::Database&, const Error&)> matters) override;
  bool has_captured_all() override;
  Result<void> adopt_withheld(const std::string& name) override;
  Result<void> add_branch(const std::string& source, const std::string& name,
                          const std::string& file) override;
  Result<void> add_restored(const std::string& name, const HashedPages* content,
                            FunctionRef<Result<void>()> place) override;
  void release_mount() override {
    context_.stopping.store(true);
    for (const DatabasePtr& database : list()) database->release_mount_files();
  }
  const CaptureCounters& counters() const override { return counters_; }
  void refuse_commits(bool refuse) override { context_.refuse_commits.store(refuse); }
  void refuse_tree_changes() override { tree_.refuse_changes(); }
  bool has_open_copy() override;
  std::set<std::string> hand_over(const std::set<std::string>& in_use) override;
  void finish() override;
  void stop() override;

  bool can_run_inline(const Op& op) override;
  int run(const Op& op, FunctionRef<int()> perform) override;
  void opened(const Op& op) override;
  void released(const Op& op) override;
  void disconnected(std::string_view name) override {
    const DatabasePtr database = find(name);
    if (database != nullptr && database->pipeline().disconnected()) wake(database);
  }
  void take_over_wal(std::string_view name) override {
    if (const DatabasePtr database = find(name))
      database->leftover_wal().set_origin(LeftoverWal::Origin::node);
  }
  bool owes_checkpoint(std::string_view name) override {
    const DatabasePtr database = find(name);
    return database != nullptr && database->leftover_wal().origin() == LeftoverWal::Origin::node &&
           !database->pipeline().database().deleted() && database->leftover_wal().has_own_frames();
  }
  int checkpoint(std::string_view name) override;
  bool roll_back(std::string_view name) override {
    const DatabasePtr database = find(name);
    return database != nullptr && value_or(database->roll_back_hot_journal(), false, "the journal stays");
  }
  bool has_foreign_change(std::string_view name) override {
    const DatabasePtr database = find(name);
    return database != nullptr && database->pipeline().check_backing_files().has_error();
  }
  void discard_expired_wals() override {
    for (const DatabasePtr& database : list()) database->leftover_wal().discard_if_expired();
  }
  bool changes_side_files() const override { return false; }
  bool needs_wal_writes(std::string_view name) override {
    return options_.holds_all_commits && options_.quorum != nullptr && options_.quorum->needs_quorum(name);
  }
  ThreadPool* pool_for(const Op& op) override;
  LockArbiter* lock_arbiter() override { return options_.lock_arbiter; }
  bool adopt(const std::string& name) override;
  TreeObserver& tree() override { return tree_; }
  FileObserver& files() override { return tree_; }
  SideFileObserver& side_files() override { return *this; }
  bool file_lacks_commits(std::string_view name) override {
    const DatabasePtr database = find(name);
    return database != nullptr && database->leftover_wal().has_failed_copy() &&
           database->leftover_wal().affects_copy();
  }
  bool hides_wal(std::string_view name) override {
    const DatabasePtr database = find(name);
    return database != nullptr && database->wal_keeper().is_hidden();
  }
  bool has_client_wal(std::string_view name) override {
    const DatabasePtr database = find(name);
    return database != nullptr && database->leftover_wal().is_left_by_client();
  }

 private:
  using DatabasePtr = std::shared_ptr<CapturedDatabase>;

  DatabasePtr find(std::string_view name) EXCLUDES(mutex_);
  Result<DatabasePtr> open_database(std::string_view name) EXCLUDES(mutex_);
  void make_durable(const std::vector<DatabasePtr>& unsynced);
  std::set<std::string> capture_at_stop();
  DatabasePtr database_of(const Op& op);
  std::vector<DatabasePtr> list() EXCLUDES(mutex_);
  std::vector<DatabasePtr> below(std::string_view directory) EXCLUDES(mutex_);
  int may_open(const Op& op);
  bool bypasses_quorum(const Op& op);
  bool is_damaged(std::string_view path) EXCLUDES(mutex_);
  Result<void> check_name(std::string_view name) const;
  std::optional<int> limit_name(const Op& op, FunctionRef<int()> perform);
  std::vector<DatabasePtr> replaced_by(const Op& op, const std::vector<DatabasePtr>& moved,
                                       const DatabasePtr& source) EXCLUDES(mutex_);
  DatabasePtr owner_of_side_file(std::string_view path) EXCLUDES(mutex_);
  Result<std::vector<RenamedDatabases::Move>> moves_of(const Op& op, const std::vector<DatabasePtr>& sources);
  int rename(const Op& op, FunctionRef<int()> perform) REQUIRES(rename_mutex_);
  int run_on_database(const Op& op, FunctionRef<int()> perform);
  Result<void> place_branch(const std::string& source, const std::string& name, const std::string& file);
  Result<void> check_leading() EXCLUDES(mutex_);
  Result<void> begin_serving(const std::string& name, std::string_view reason);
  void follow_foreign_change(const std::string& name, storage::ForeignChange change);
  void disappeared(const DatabasePtr& database);
  void appeared(const std::string& path);
  int remove_super_journal(const Op& op, FunctionRef<int()> perform);
  void capture_later(const DatabasePtr& database) {
    tailer_.schedule(database, Timer::unjournaled, kUnjournaledDelay);
  }
  void capture_deferred(const DatabasePtr& database, Timer timer, Duration retry);
  void timer_due(const DatabasePtr& database, Timer timer);
  void wake(const DatabasePtr& database) {
    tailer_.wake(database, context_.store.backing_path(database->name()) + "-wal");
  }

  const CaptureOptions options_;
  CaptureCounters counters_;
  CaptureContext context_;
  UniqueFd file_system_;
  Tailer tailer_;
  ThreadPool open_pool_{"open", kOpenThreads};
  std::unique_ptr<ThreadPool> quorum_pool_;
  std::optional<TreeQuorum> tree_quorum_;
  PrimaryTree tree_{context_, options_};
  Mutex adoption_mutex_{"Capture.adoption"};  ///< hand_over() and finish() wait for it
  /// A second caller would miss the marks that the first has taken.
  Mutex capture_all_mutex_{"Capture.capture_all"};
  Mutex rename_mutex_{"Capture.rename"};  ///< held for a whole rename or removal
  Mutex opening_mutex_{"Capture.opening"};
  Mutex mutex_{"Capture"};
  std::map<std::string, DatabasePtr, std::less<>> databases_ GUARDED_BY(mutex_);
  std::map<std::string, Error> damaged_ GUARDED_BY(mutex_);  ///< see Store::damaged()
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
  // A pipeline registers itself as the database's page source, so a second one must never be constructed.
  MutexLock opening(opening_mutex_);
  if (DatabasePtr known = find(name)) return known;
  auto captured = std::make_shared<CapturedDatabase>(context_, open_pool_, std::move(database));
  MutexLock lock(mutex_);
  return databases_.try_emplace(std::string(name), std::move(captured)).first->second;
}

// Operations on unlinked files are not captured.
CaptureImpl::DatabasePtr CaptureImpl::database_of(const Op& op) {
  if (op.unlinked || !is_database_file(op.file)) return nullptr;
  if (op.database.empty() || is_damaged(op.database) || check_name(op.database).has_error()) return nullptr;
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
  // The files of these databases stay untouched until they have a usable change log.
  const std::map<std::string, Error> damaged = context_.store.damaged();
  for (const auto& [name, error] : damaged) LOG_ERROR("{}: not served: {}", name, error.message);
  std::erase_if(names, [&damaged](const std::string& name) { return damaged.contains(name); });
  {
    MutexLock lock(mutex_);
    damaged_ = damaged;
  }
  TRY(for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    const std::string& name = names[i];
    if (const Result<void> fits = check_name(name); fits.has_error()) {
      context_.store.unreplicated().report(name, storage::Unreplicated::Cause::no_log, fits.error().message);
      return {};
    }
    TRY_ASSIGN(const DatabasePtr database, open_database(name));
    const auto refused = options_.refused.find(name);
    const std::string_view rescan_reason = clean.rescan_reason(context_.store, name);
    const Result<void> recovered = refused != options_.refused.end()
                                       ? Result<void>(refused->second)
                                       : database->pipeline().recover(rescan_reason);
    if (!recovered.has_error()) {
      database->leftover_wal().recover();
      return {};
    }
    // An orphan that caused the refusal can still change the files. The other databases are served.
    database->pipeline().reject(recovered.error(),
                                refused != options_.refused.end() || !rescan_reason.empty());
    return {};
  }));
  TRY(forget_clean_stop(context_.store));  // only now, so that an interrupted start repeats the rescans
  if (!options_.clients_connected) {       // connected clients are waiting, so the tailer syncs later
    // I2: the previous process's writes must be durable before anything is served.
    std::vector<DatabasePtr> unsynced = list();
    std::erase_if(unsynced, [](const DatabasePtr& database) { return database->pipeline().is_durable(); });
    make_durable(unsynced);
  }
  return context_.store.note_recovered();
}

// Runs at start and stop, with no client connected.
void CaptureImpl::make_durable(const std::vector<DatabasePtr>& unsynced) {
  // The kernel reports a failed write-back only to descriptors that were already open, like file_system_.
  const bool everything = unsynced.size() > kSyncEverything &&
                          context_.store.fs().sync_everything(context_.store.data_dir()).has_value() &&
                          ::syncfs(file_system_.get()) == 0;
  run_in_parallel(unsynced.size(), [&](std::size_t i) {
    CapturePipeline& pipeline = unsynced[i]->pipeline();
    const Result<void> durable = everything ? pipeline.mark_durable() : pipeline.make_durable();
    if (durable.has_error()) unsynced[i]->pipeline().reject(durable.error(), false);
  });
}

Result<void> CaptureImpl::start(storage::MountAccess& access) {
  context_.plain.store(!access.passthrough());
  context_.access.store(&access);
  TRY(tailer_.start());
  for (const DatabasePtr& database : list()) {
    context_.marked.mark(database->name());
    database->pipeline().wal_seal().renew();
    if (options_.clients_connected || database->state().has_wal) wake(database);
    if (database->state().has_uncaptured_journal)
      tailer_.schedule(database, Timer::abandoned_journal, kAbandonedDelay);
    if (database->state().has_unjournaled_writes || database->leftover_wal().exists())
      capture_later(database);
  }
  return {};
}

void CaptureImpl::finish() {
  {
    MutexLock adoption(adoption_mutex_);
    MutexLock lock(mutex_);
    if (stopped_) return;
    stopped_ = true;
  }
  if (quorum_pool_) quorum_pool_->stop();
  open_pool_.stop();
  tailer_.stop();
  const bool mounted = context_.access.exchange(nullptr) != nullptr;
  const std::set<std::string> unclean = capture_at_stop();
  if (mounted) {
    const Result<void> noted = note_clean_stop(context_.store, unclean);
    if (noted.has_error()) LOG_WARN("{}", noted.error().message);
  }
}

void CaptureImpl::stop() {
  finish();
  open_pool_.stop();              // hand_over() leaves it running
  decltype(databases_) released;  // their destructors take the commit locks, which precede mutex_
  MutexLock lock(mutex_);
  released.swap(databases_);
}

bool CaptureImpl::has_open_copy() {
  const std::vector<std::string> paths = context_.writers.paths();
  return std::any_of(paths.begin(), paths.end(), [this](const std::string& path) {
    const auto side = side_file(path);
    return find(path) != nullptr || (side && find(side->base) != nullptr);
  });
}

std::set<std::string> CaptureImpl::hand_over(const std::set<std::string>& in_use) {
  {
    MutexLock adoption(adoption_mutex_);
    MutexLock lock(mutex_);
    if (std::exchange(stopped_, true)) return {};
  }
  tailer_.stop();
  context_.stopping.store(true);  // nothing stays open through the mount
  std::vector<DatabasePtr> databases = list();
  Mutex mutex{"Capture.unclean"};
  std::set<std::string> unclean;
  run_in_parallel(databases.size(), [&](std::size_t i) {
    const Result<void> done = databases[i]->hand_over(in_use.contains(databases[i]->name()));
    if (!done.has_error()) return;
    LOG_ERROR("{}: its last commits could not be captured: {}", databases[i]->name(), done.error().message);
    MutexLock lock(mutex);
    unclean.insert(databases[i]->name());
  });
  context_.access.store(nullptr);
  databases.clear();
  {
    decltype(databases_) ended;  // their destructors take locks that come before mutex_
    MutexLock lock(mutex_);
    ended.swap(databases_);
  }
  context_.pipelines->wait_for_zero();  // tasks on the pool
  context_.store.unreplicated().forget_all();
  return unclean;
}

// Returns the databases that may have uncaptured or unsynced writes.
std::set<std::string> CaptureImpl::capture_at_stop() {
  std::vector<DatabasePtr> databases = list();
  std::set<std::string> unclean;
  for (const DatabasePtr& database : databases) unclean.insert(database->name());
  // A database that fails a step skips the following steps.
  const auto each = [&databases](Result<void> (CapturedDatabase::*step)()) {
    run_in_parallel(databases.size(), [&](std::size_t i) {
      const Result<void> done = (*databases[i].*step)();
      if (!done.has_error()) return;
      LOG_WARN("{}: stopping: {}", databases[i]->name(), done.error().message);
      databases[i] = nullptr;
    });
    std::erase(databases, nullptr);
  };
  each(&CapturedDatabase::capture_at_stop);
  make_durable(databases);
  each(&CapturedDatabase::close);
  for (const DatabasePtr& database : databases) unclean.erase(database->name());
  return unclean;
}

Result<void> CaptureImpl::capture_now(const std::string& name) {
  const DatabasePtr database = find(name);
  if (database == nullptr) {
    MutexLock lock(mutex_);
    if (stopped_)
      return make_error(Errc::unavailable, "this node is stepping down as the primary; try again");
    return make_error(Errc::not_found, "no database " + name);
  }
  TRY(database->pipeline().check_backing_files());
  database->capture_deferred(CapturedDatabase::Caller::position);
  return database->scheduler().capture_and_sync();
}

Result<void> CaptureImpl::check_logged(const std::string& name) {
  const DatabasePtr database = find(name);
  return database != nullptr ? database->pipeline().check_logged() : check_leading();
}

Result<void> CaptureImpl::capture_all(FunctionRef<bool(const storage::Database&, const Error&)> matters) {
  MutexLock one_at_a_time(capture_all_mutex_);
  // In this order, because the tailer marks a database before it lets go of it.
  const std::vector<std::string> active = tailer_.active();
  std::set<std::string> names = context_.marked.take();
  names.insert(active.begin(), active.end());
  std::vector<DatabasePtr> databases;
  for (const std::string& name : names)
    if (DatabasePtr database = find(name)) databases.push_back(std::move(database));
  for (std::size_t i = 1; i < databases.size(); ++i)  // the pool syncs them in parallel
    if (databases[i]->pipeline().may_have_work()) databases[i]->scheduler().schedule();
  Result<void> first;
  for (const DatabasePtr& database : databases) {
    const Result<void> captured = database->capture_visible_commits();
    if (captured.has_value()) continue;
    context_.marked.mark(database->name());
    if (first.has_value() && matters(database->pipeline().database(), captured.error()))
      first = with_context(database->name(), captured.error());
  }
  // After the loop, because a demotion may have taken the databases away during it.
  MutexLock lock(mutex_);
  if (stopped_) return make_error(Errc::unavailable, "this node is stepping down as the primary");
  return first;
}

// On the plain path, reading a wal-index is a request to the mount, which can block.
bool CaptureImpl::has_captured_all() {
  if (context_.plain || context_.store.files().has_unpublished_files() || !capture_all_mutex_.try_lock())
    return false;
  const auto is_logged = [this](const std::string& name) {
    const DatabasePtr database = find(name);
    return database == nullptr || (database->pipeline().has_logged_visible_commits() &&
                                   !context_.store.unreplicated().differs_from_log(name));
  };
  const std::vector<std::string> active = tailer_.active();  // first, as in capture_all()
  std::optional<std::set<std::string>> names = context_.marked.peek();
  if (names) names->insert(active.begin(), active.end());
  const bool has_all = names && std::ranges::all_of(*names, is_logged);
  capture_all_mutex_.unlock();
  return has_all && check_leading().has_value();
}

Result<void> CaptureImpl::check_leading() {
  MutexLock lock(mutex_);
  if (!stopped_ && tree_.access() == TreeAccess::writable) return {};
  return make_error(Errc::unavailable, "this node is stepping down as the primary");
}

Result<void> CaptureImpl::set_root_attribute(const char* name, const std::optional<std::string>& value) {
  TRY(check_leading());
  TRY(storage::write_root_attribute(context_.store.locate(""), name, value));
  TRY(context_.store.fs().sync_directory(context_.store.fs_dir()));
  tree_.attributes_changed("");
  return {};
}

Result<void> CaptureImpl::commit_root_attribute(const char* name, const std::optional<std::string>& value) {
  TRY(set_root_attribute(name, value));
  if (tree_.sync_tree("") == Published::yes) return {};
  return make_error(Errc::unavailable,
                    "that step has not reached the other nodes or the backup, so a failover can lose it; see "
                    "`sluice status`");
}

// The mount refuses the database's files until the last step, so they have no clients.
Result<void> CaptureImpl::adopt_withheld(const std::string& name) {
  MutexLock adoption(adoption_mutex_);
  storage::Store& store = context_.store;
  TRY(check_leading());
  Result<void> marked = make_error(Errc::not_found, name + " is not withheld; see `sluice status`");
  TRY(store.release_withheld([&](storage::Database& database) {
    if (database.name() != name) return false;
    marked = store.markers().create(storage::Marker::rescan, name);
    return marked.has_value();
  }));
  // An earlier call may have failed after it had released the database.
  const bool was_released = is_damaged(name) && store.find(name) != nullptr && find(name) == nullptr;
  if (!was_released) TRY(marked);
  return begin_serving(name, "the operator has adopted its files");
}

Result<void> CaptureImpl::add_restored(const std::string& name, const HashedPages* content,
                                       FunctionRef<Result<void>()> place) {
  MutexLock adoption(adoption_mutex_);
  TRY(check_leading());
  TRY(place());
  const std::map<std::string, Error> damaged = context_.store.damaged();
  if (damaged.contains(name)) {
    MutexLock lock(mutex_);
    damaged_.emplace(name, damaged.at(name));
    return {};
  }
  TRY_ASSIGN(const DatabasePtr database, open_database(name));
  storage::Database& logged = database->pipeline().database();
  const bool is_logged = content != nullptr && logged.pos().txid == Txid(0) &&
                         storage::begin_log_at(context_, logged, *content).has_value();
  return begin_serving(name, is_logged ? "" : "it has been restored");
}

// For a database that no client has open.
Result<void> CaptureImpl::begin_serving(const std::string& name, std::string_view reason) {
  TRY_ASSIGN(const DatabasePtr database, open_database(name));
  const Result<void> recovered = database->pipeline().recover(reason);
  if (recovered.has_error()) database->pipeline().reject(recovered.error(), true);
  if (recovered.has_value()) database->leftover_wal().recover();
  {
    MutexLock lock(mutex_);
    damaged_.erase(name);
  }
  TRY(recovered);
  tree_.entry_changed(name);
  wake(database);
  capture_later(database);
  return capture_now(name);
}

// The kernel does not cache the absence of a database's name, so it needs no notice.
Result<void> CaptureImpl::place_branch(const std::string& source, const std::string& name,
                                       const std::string& file) {
  MutexLock adoption(adoption_mutex_);
  storage::Store& store = context_.store;
  DatabasePtr database;
  {
    MutexLock no_renames(rename_mutex_);
    TRY(check_leading());
    if (is_damaged(name)) return make_error(Errc::exists, name + " is withheld; see `sluice status`");
    TRY(storage::check_name_is_free(store, name));
    TRY_ASSIGN(database, open_database(name));
    TRY(database->scheduler().capture_and_sync());  // the deletion of a former database
    const std::shared_ptr<storage::Database> logged = store.find(name);
    const std::string path = store.backing_path(name);
    logged->set_branched_from(source);
    if (const int err =
            confined::rename(store.fs().locate(file), store.fs().locate(path), RENAME_NOREPLACE)) {
      logged->set_branched_from("");
      return errno_error("create " + name, err);
    }
    appeared(name);
    tree_.entry_changed(name);
    TRY(store.fs().sync_directory(parent_directory(path)));
  }
  return database->scheduler().capture_and_sync();  // reads the whole file
}

Result<void> CaptureImpl::add_branch(const std::string& source, const std::string& name,
                                     const std::string& file) {
  TRY(place_branch(source, name, file));
  if (options_.quorum == nullptr || !options_.quorum->needs_quorum(name)) return {};
  const Result<void> held = options_.quorum->wait_for_database(
      name, context_.store.find(name)->log().sendable(), options_.quorum->needed(name));
  return held.has_value()
             ? held
             : with_context(name + " exists on the primary, but a failover can undo that", held.error());
}

bool CaptureImpl::can_run_inline(const Op& op) {
  if (op.kind == OpKind::rename || op.file == FileKind::super_journal) return false;
  if (tree_quorum_ && TreeQuorum::runs(op)) return false;
  if (op.kind == OpKind::open || op.kind == OpKind::create) {
    if (op.own) return true;  // a pool thread may be waiting for it
    const DatabasePtr known = find(op.database);
    if (known != nullptr && op.file == FileKind::wal && known->pipeline().is_wal_suspect()) return false;
    return known == nullptr ||
           !(known->reads_mount() || (may_begin_copy(op) && known->leftover_wal().affects_copy()));
  }
  const DatabasePtr database = database_of(op);
  return database == nullptr || database->can_run_inline(op);
}

ThreadPool* CaptureImpl::pool_for(const Op& op) {
  if (quorum_pool_ == nullptr) return nullptr;
  if (TreeQuorum::runs(op) || op.file == FileKind::super_journal) return quorum_pool_.get();
  const DatabasePtr database = find(op.database);
  return database != nullptr && database->pipeline().uses_quorum() ? quorum_pool_.get() : nullptr;
}

// I24. A database that has a log keeps working, even if a store that was added since cannot hold its name.
Result<void> CaptureImpl::check_name(std::string_view name) const {
  if (name.empty() || context_.store.is_logged(std::string(name))) return {};
  return storage::check_carried({.path = name, .is_database = true}, context_.store.options());
}

// A database whose name cannot be carried cannot be created or changed, but it can be read, moved and
// removed. Returns nullopt for any other one.
std::optional<int> CaptureImpl::limit_name(const Op& op, FunctionRef<int()> perform) {
  const Result<void> carried = op.unlinked ? Result<void>() : check_name(op.database);
  if (carried.has_value()) return std::nullopt;
  if (op.kind == OpKind::rename) return EXDEV;  // mv(1) then copies the file, which capture observes
  if (op.write_access || op.kind == OpKind::truncate) return refusal_of_name(carried);
  if (op.kind == OpKind::unlink && op.file == FileKind::database)
    context_.store.unreplicated().forget(op.database);
  return perform();
}

int CaptureImpl::run(const Op& op, FunctionRef<int()> perform) {
  if (const auto rc = limit_name(op, perform)) return *rc;
  // I24. By now, SQLite has removed a journal or a WAL that it cannot use.
  if (op.kind == OpKind::write && op.file == FileKind::database && !op.unlinked)
    if (const std::string name(op.database); !context_.store.is_logged(name))
      if (const int refusal = refusal_of_name(storage::check_side_files(context_.store, name)))
        return refusal;
  const bool removes_database = op.kind == OpKind::unlink && op.file == FileKind::database;
  if (op.kind == OpKind::rename || removes_database) {
    MutexLock lock(rename_mutex_);
    return removes_database ? run_on_database(op, perform) : rename(op, perform);
  }
  if (op.kind == OpKind::open || op.kind == OpKind::create) return may_open(op);
  if (op.file == FileKind::super_journal) return remove_super_journal(op, perform);
  return run_on_database(op, perform);
}

int CaptureImpl::run_on_database(const Op& op, FunctionRef<int()> perform) {
  if (op.kind == OpKind::unlink && op.file == FileKind::database && context_.refuse_commits) return EIO;
  const DatabasePtr database = database_of(op);
  if (database == nullptr) return op.database.empty() || op.unlinked ? perform() : EIO;
  const int rc = database->run(op, perform);
  if (op.kind == OpKind::unlink && rc == 0) context_.writers.unlinked(op.path);
  const bool may_be_unjournaled =
      op.file == FileKind::database || (op.file != FileKind::shm && op.kind == OpKind::truncate);
  if (may_be_unjournaled && database->state().has_unjournaled_writes) capture_later(database);
  if (op.kind == OpKind::unlink && database->state().is_replaced) wake(database);
  return rc;
}

int CaptureImpl::checkpoint(std::string_view name) {
  const DatabasePtr database = find(name);
  if (database == nullptr || !owes_checkpoint(name)) return 0;
  LeftoverWal& wal = database->leftover_wal();
  const Result<void> copied = wal.backfill();
  if (copied.has_value() && wal.is_backfilled()) return 0;
  if (copied.has_value()) {
    LOG_WARN("{}: its WAL must stay, because it is in use; stop the programs that have it open", name);
    return EBUSY;
  }
  LOG_WARN("{}: its WAL must stay, because its commits cannot be copied: {}", name, copied.error().message);
  return copied.error().code == Errc::no_space ? ENOSPC : EIO;
}

bool CaptureImpl::adopt(const std::string& name) {
  const auto st = context_.store.stat(name);
  if (!st || st->st_size == 0 || check_name(name).has_error()) return false;
  const auto database = open_database(name);
  if (database.has_error() || (*database)->reads_mount()) return false;
  const bool fits = (*database)->pipeline().adopt();
  wake(*database);
  return fits;
}

// I14: in MVCC mode, Turso commits by appending to the ordinary file X-log.
bool CaptureImpl::bypasses_quorum(const Op& op) {
  constexpr std::string_view kLog = "-log";
  if (options_.quorum == nullptr || !op.write_access || op.write_only || !op.path.ends_with(kLog))
    return false;
  const DatabasePtr database = find(op.path.substr(0, op.path.size() - kLog.size()));
  if (database == nullptr || !database->pipeline().holds_all_commits()) return false;
  const auto file = database->pipeline().files().open("");
  if (file.has_error() || *file == nullptr) return false;
  const auto format = sqlite::describe_database(**file, 0);
  return format.has_value() && format->journaling == sqlite::Journaling::foreign;
}

// I9: a client with an open -wal could write to the database unobserved.
int CaptureImpl::may_open(const Op& op) {
  if (is_damaged(op.database.empty() ? op.path : op.database)) return EIO;  // its file may be missing
  const DatabasePtr database = op.database.empty() ? nullptr : find(op.database);
  if (bypasses_quorum(op)) {
    LOG_WARN("{}: refused, because commits in this file cannot be replicated (sync)", op.path);
    return EIO;
  }
  // I23. The first connection would recover whatever another program has left in the WAL.
  if (database != nullptr && op.file == FileKind::wal && !op.own && database->pipeline().is_wal_suspect() &&
      has_foreign_change(op.database))
    return EIO;
  if (database != nullptr && op.file == FileKind::wal) database->wal_keeper().reveal();
  if (database != nullptr && op.parked && may_begin_copy(op) && database->leftover_wal().affects_copy())
    database->leftover_wal().prepare_copy();
  return database != nullptr && database->pipeline().health() == CapturePipeline::Health::rejected ? EIO : 0;
}

// Matches a damaged database, its side files and the directories above it.
bool CaptureImpl::is_damaged(std::string_view path) {
  MutexLock lock(mutex_);
  return std::any_of(damaged_.begin(), damaged_.end(), [path](const auto& entry) {
    const std::string& name = entry.first;
    if (path.starts_with(name)) {
      const std::string_view rest = path.substr(name.size());
      return rest.empty() || rest == "-wal" || rest == "-shm" || rest == "-journal";
    }
    return name.starts_with(path) && name[path.size()] == '/';
  });
}

// Removing the super-journal commits a multi-database transaction, so its databases are captured first.
int CaptureImpl::remove_super_journal(const Op& op, FunctionRef<int()> perform) {
  if (op.kind != OpKind::unlink) return perform();
  // If a hot restart has failed to recover a database, only its journal shows that it takes part.
  const auto blocks_commit = [&](const std::string& name) {
    const bool blocks = storage::takes_part(context_.store, name, op.path);
    if (blocks)
      LOG_WARN(
          "refused to remove {}, because that would commit a transaction in {}, which has stopped; see "
          "`sluice status`",
          op.path, name);
    return blocks;
  };
  for (const auto& [name, error] : context_.store.damaged())
    if (blocks_commit(name)) return EIO;
  for (const DatabasePtr& database : list()) {
    if (database->pipeline().failed() && blocks_commit(database->name())) return EIO;
    if (!database->state().has_open_journal) continue;
    const bool abandoned = !database->state().has_uncaptured_journal;  // no client will end the journal
    const int rc = database->prepare_super_journal_commit(op.path);
    if (abandoned) tailer_.schedule(database, Timer::abandoned_journal, kAbandonedDelay);
    if (rc != 0) return rc;
  }
  return perform();
}

// Returns the database that has `path` as its WAL, wal-index or journal, if the database's file exists.
CaptureImpl::DatabasePtr CaptureImpl::owner_of_side_file(std::string_view path) {
  const auto side = side_file(path);
  const DatabasePtr owner = side && is_database_file(side->kind) ? find(side->base) : nullptr;
  return owner != nullptr && owner->pipeline().files().tracks_database() ? owner : nullptr;
}

// Returns the known databases that the rename replaces or removes. New ones are always rescanned.
std::vector<CaptureImpl::DatabasePtr> CaptureImpl::replaced_by(const Op& op,
                                                               const std::vector<DatabasePtr>& moved,
                                                               const DatabasePtr& source) {
  std::vector<DatabasePtr> replaced = moved;
  const auto add = [&](DatabasePtr database) {
    if (database != nullptr) replaced.push_back(std::move(database));
  };
  const std::string to(op.new_path);
  for (const DatabasePtr& database : moved) add(find(to + database->name().substr(op.path.size())));
  if (op.file == FileKind::database || (op.replaces && op.replaced_kind == FileKind::database)) add(find(to));
  add(source);  // loses its name, -wal or -journal
  add(owner_of_side_file(to));
  return replaced;
}

// A database that takes the name of a side file stops being one.
Result<std::vector<RenamedDatabases::Move>> CaptureImpl::moves_of(const Op& op,
                                                                  const std::vector<DatabasePtr>& sources) {
  std::vector<RenamedDatabases::Move> moves;
  for (const DatabasePtr& source : sources) {
    const std::string name = std::string(op.new_path) + source->name().substr(op.path.size());
    if (source->pipeline().database().deleted() || owner_of_side_file(name) != nullptr) continue;
    TRY_ASSIGN(DatabasePtr target, open_database(name));
    moves.push_back({source, std::move(target)});
  }
  return moves;
}

int CaptureImpl::rename(const Op& op, FunctionRef<int()> perform) {
  const std::string from(op.path);
  const std::string to(op.new_path);
  if (is_damaged(from) || is_damaged(to) || context_.refuse_commits) return EIO;
  std::vector<DatabasePtr> moved = op.file == FileKind::directory ? below(from) : std::vector<DatabasePtr>{};
  // A deleted database stays known, and an ordinary file may have taken its name.
  std::erase_if(moved, [this](const DatabasePtr& one) {
    return one->pipeline().database().deleted() && !storage::is_database_file(context_.store, one->name());
  });
  for (const DatabasePtr& database : moved)
    ignore_error(database->scheduler().capture_and_sync(false), "the rename copes with uncaptured commits");
  const DatabasePtr source = op.file == FileKind::directory ? nullptr : database_of(op);
  if (source == nullptr && op.file == FileKind::database) return EIO;  // as in run()
  if (source != nullptr)
    ignore_error(source->scheduler().capture_and_sync(false), "the rename copes with uncaptured commits");
  const std::vector<DatabasePtr> sources = op.file == FileKind::database ? std::vector{source} : moved;
  // I23: the rename opens the files again, and would adopt a foreign WAL.
  const auto is_changed = [](const DatabasePtr& one) {
    return one->pipeline().check_backing_files().has_error();
  };
  if (std::ranges::any_of(sources, is_changed)) return EIO;
  const DatabasePtr receiver = owner_of_side_file(to);
  const DatabasePtr target = op.replaces ? find(to) : nullptr;
  const bool discards_wal = target != nullptr && target->leftover_wal().exists();
  const bool had_leftover_wal = op.file == FileKind::database && source->leftover_wal().exists();
  if (had_leftover_wal) {  // now if possible, so that neither a crash nor a full disk separates the two files
    const Result<void> copied = source->leftover_wal().backfill();
    if (copied.has_error() && copied.error().code == Errc::no_space) return ENOSPC;
  }
  auto moves = moves_of(op, sources);
  RenamedDatabases renamed(context_, from, to,
                           moves.has_value() ? *moves : std::vector<RenamedDatabases::Move>());
  const Result<bool> rolled_back = op.file == FileKind::database ? source->roll_back_hot_journal() : false;
  Result<void> begun = rolled_back.has_error() ? rolled_back.error() : Result<void>();
  if (begun.has_value()) begun = moves.has_value() ? renamed.begin(find(to)) : moves.error();
  if (begun.has_error()) {
    LOG_WARN("cannot rename {} to {}: {}", from, to, begun.error().message);
    return begun.error().code == Errc::no_space ? ENOSPC : EIO;
  }
  const std::vector<DatabasePtr> replaced = replaced_by(op, moved, source);
  for (const DatabasePtr& database : replaced) database->pipeline().expect_replacement(true);
  // The manifest cannot list an ordinary file until the database of that name is deleted. It keeps the file's
  // old name until then, or no other node would have the file.
  const bool ends_database = op.file == FileKind::plain && target != nullptr;
  // I13: until the manifest lists the rename, replicas would give the replaced database the new one's owner
  // and mode, and a failover would keep them.
  const bool replaces_database = op.file == FileKind::database && !renamed.moves().empty() &&
                                 !renamed.moves().front().target->pipeline().database().deleted();
  const int rc =
      ends_database || replaces_database ? PrimaryTree::without_recording_move(perform) : perform();
  if (rc != 0) {
    for (const DatabasePtr& database : replaced) database->pipeline().expect_replacement(false);
    renamed.cancel();
    return rc;
  }
  renamed.freeze();
  // A plain directory leaves the clients' WAL behind, but here that would undo commits on every node. Clients
  // could commit until perform() fenced them, so an earlier test of the WAL would miss commits.
  const bool carries_wal =
      had_leftover_wal || (op.file == FileKind::database && source->leftover_wal().has_own_frames());
  if (const auto done = discards_wal ? target->leftover_wal().discard() : Result<void>(); done.has_error())
    LOG_ERROR("{0}: {1}; remove {0}-wal, which belongs to the replaced file", to, done.error().message);
  for (const RenamedDatabases::Move& move : renamed.moves())
    move.target->leftover_wal().inherit_origin(move.source->leftover_wal().origin(),
                                               op.file == FileKind::directory);
  if (const auto done = carries_wal ? source->leftover_wal().follow_rename(to) : Result<void>();
      done.has_error())
    LOG_ERROR("{0}: {1}; rename {2}-wal to {0}-wal, or its last commits are lost", to, done.error().message,
              from);
  if (receiver != nullptr && !to.ends_with("-shm"))
    receiver->leftover_wal().set_origin(LeftoverWal::Origin::copied_in);
  renamed.log(options_.recorder, carries_wal);
  std::set<DatabasePtr> unlogged(sources.begin(), sources.end());
  for (const RenamedDatabases::Move& move : renamed.moves()) {
    unlogged.erase(move.source);
    disappeared(move.source);
    wake(move.target);
    if (move.target->state().has_unjournaled_writes) capture_later(move.target);
  }
  for (const DatabasePtr& database : unlogged) {
    database->file_removed();
    disappeared(database);
    appeared(to + database->name().substr(from.size()));
  }
  if (op.file != FileKind::database && source != nullptr) {
    source->file_replaced();  // it lost its -wal or -journal
    if (source->state().is_replaced) wake(source);
  }
  if (ends_database) {
    target->file_removed();  // an ordinary file has replaced it
    disappeared(target);
  } else if (op.file != FileKind::database && op.replaces && op.replaced_kind == FileKind::database) {
    appeared(to);
  }
  if ((ends_database || replaces_database) && options_.recorder != nullptr)
    options_.recorder->record_move(from, to);
  if (receiver != nullptr) appeared(receiver->name());
  return 0;
}

// I23. A stopped database alone would not keep clients from committing, because their WAL can bypass the
// node.
void CaptureImpl::follow_foreign_change(const std::string& name, storage::ForeignChange change) {
  storage::MountAccess* const access = context_.access.load();
  const DatabasePtr database = find(name);
  if (access == nullptr || database == nullptr) return;
  if (change == storage::ForeignChange::harmless) return access->invalidate(name, 0, 0);
  const auto stop = [&]() -> Result<void> {
    database->pipeline().stop_after_foreign_change();
    return {};
  };
  ignore_error(access->supersede(name, stop), "`stop` cannot fail");
}

void CaptureImpl::disappeared(const DatabasePtr& database) {
  tailer_.forget(database->name());
  if (database->state().is_replaced) wake(database);
}

// A rename has moved the database `path`, or one of its side files, into place.
void CaptureImpl::appeared(const std::string& path) {
  const auto database = open_database(path);
  if (database.has_error()) {
    LOG_ERROR("{}: cannot be replicated: {}", path, database.error().message);
    return;
  }
  (*database)->file_replaced();
  wake(*database);
}

void CaptureImpl::opened(const Op& op) {
  // cp or tar may be writing a member of the file set, and a capture in between would log half of a database.
  // SQLite opens its files read-write, and the database first. Capture therefore waits until any other writer
  // has closed its file, and then compares all pages.
  const bool side = op.file == FileKind::wal || op.file == FileKind::journal;
  const bool external = op.write_access && !op.own && !op.unlinked &&
                        (op.write_only || (side && context_.is_closed(std::string(op.database))));
  if (external) context_.writers.add(op.handle, op.path);  // a plain file may become a database
  const DatabasePtr database = database_of(op);
  if (database == nullptr) return;
  if (op.file == FileKind::wal) database->pipeline().wal_seal().renew();
  // The file was an ordinary one if the kernel has answered SQLite's lookups, or if a program is copying it.
  if (side && !op.own && (external || op.file == FileKind::wal) && database->pipeline().database().deleted())
    adopt(database->name());
  // The node writes the WAL for its replicas. If the last connection closes meanwhile, SQLite cannot remove
  // the WAL.
  if (op.own && op.file == FileKind::wal && op.write_access && context_.access.load() != nullptr)
    database->leftover_wal().set_origin(LeftoverWal::Origin::node);
  if (op.own && database->reads_mount()) return;
  if (external && side) {
    database->changed_externally();  // with passthrough, its writes to a WAL are not observed
    capture_later(database);
  } else if (!external || op.file == FileKind::database) {
    database->opened(op);
    if (!op.own && is_side_file(op.file)) wake(database);
  }
}

void CaptureImpl::released(const Op& op) {
  const bool external = op.write_access && context_.writers.remove(op.handle);
  const DatabasePtr database = database_of(op);
  if (database == nullptr) return;
  database->released(op);
  if (op.file == FileKind::wal) capture_later(database);  // the last client may have left the WAL behind
  if (op.own) return;
  if (op.file != FileKind::database && !external) return wake(database);
  if (!op.write_access) return;
  const auto check = [this, database, side = op.file == FileKind::wal || op.file == FileKind::journal] {
    if (side) database->changed_externally();
    if (database->state().has_unjournaled_writes) capture_later(database);
    if (database->state().has_uncaptured_journal)
      tailer_.schedule(database, Timer::abandoned_journal, kAbandonedDelay);
  };
  if (!database->reads_mount() || !context_.pool.post(check)) check();
}

void CaptureImpl::capture_deferred(const DatabasePtr& database, Timer timer, Duration retry) {
  context_.marked.mark(database->name());
  context_.pool.post([this, database, timer, retry] {
    if (const auto copied = database->leftover_wal().backfill(); copied.has_error())
      database->scheduler().note_outcome(copied);
    if (!database->capture_deferred(CapturedDatabase::Caller::timer))
      tailer_.schedule(database, timer, retry);
    else if (database->state().has_wal)
      wake(database);
  });
}

void CaptureImpl::timer_due(const DatabasePtr& database, Timer timer) {
  switch (timer) {
    case Timer::unjournaled:
      return capture_deferred(database, timer, kUnjournaledDelay);
    case Timer::abandoned_journal:
      return capture_deferred(database, timer, kAbandonedDelay);
    case Timer::unpublished:
      if (database->pipeline().may_have_work()) return wake(database);
      if (database->pipeline().may_have_uncommitted_frames())
        tailer_.schedule(database, Timer::unpublished, kUnpublishedDelay);
      return;
  }
}

}  // namespace

std::unique_ptr<Capture> Capture::create(storage::Store& store, ThreadPool& pool, CaptureOptions options) {
  return std::make_unique<CaptureImpl>(store, pool, std::move(options));
}

}  // namespace sluice::fuse
