#include "storage/store.h"

#include <fcntl.h>

#include <algorithm>
#include <array>
#include <boost/json.hpp>
#include <chrono>
#include <thread>

#include "base/check.h"
#include "base/log.h"
#include "storage/boot.h"
#include "storage/log/change_log_format.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::storage {
namespace {

constexpr std::int64_t kFormat = 3;
/// Its files are valid in kFormat too.
constexpr std::int64_t kOldestFormat = 2;
constexpr std::uint64_t kMaxNodeFile = 64 * 1024;

std::string_view role_name(Role role) {
  return role == Role::primary ? "primary" : "replica";
}

std::string_view first_line(std::string_view text) {
  return text.substr(0, text.find('\n'));
}

constexpr std::size_t kMaxLockText = 64;

/// "pid\nboot\n"
std::string read_lock_text(int fd) {
  std::array<char, kMaxLockText> text{};
  const ssize_t n = ::pread(fd, text.data(), text.size(), 0);
  return n > 0 ? std::string(text.data(), static_cast<std::size_t>(n)) : std::string();
}

std::string_view boot_line(std::string_view text) {
  const std::size_t end = text.find('\n');
  return end == std::string_view::npos ? std::string_view() : first_line(text.substr(end + 1));
}

/// A killed process loses its command line at once but keeps its locks until its last thread ends. That can
/// take a while if a thread is waiting for the process's own mount.
bool is_ending(const std::string& pid) {
  const UniqueFd file(::open(("/proc/" + pid + "/cmdline").c_str(), O_RDONLY | O_CLOEXEC));
  char first = 0;
  return file && ::read(file.get(), &first, 1) == 0;
}

/// Locks the whole file, waiting longer if the holder is exiting. Returns 0 or an errno; EAGAIN on timeout.
int lock_file(int fd) {
  using std::chrono::steady_clock;
  constexpr auto kAny = std::chrono::milliseconds(300);
  constexpr auto kEnding = std::chrono::seconds(15);
  const auto began = steady_clock::now();
  for (;;) {
    struct flock lock{};
    lock.l_type = F_WRLCK;
    lock.l_whence = SEEK_SET;
    if (::fcntl(fd, F_OFD_SETLK, &lock) == 0) return 0;
    if (errno != EAGAIN && errno != EACCES) return errno;
    const auto waited = steady_clock::now() - began;
    const bool ending = is_ending(std::string(first_line(read_lock_text(fd))));
    if (waited > (ending ? steady_clock::duration(kEnding) : kAny)) return EAGAIN;
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
}

// Overwrites in place: on a full disk, a file that was truncated first could not be written again.
Result<void> write_lock_text(int fd, const std::string& path, const std::string& text) {
  if (::pwrite(fd, text.data(), text.size(), 0) != static_cast<ssize_t>(text.size()) ||
      ::ftruncate(fd, static_cast<off_t>(text.size())) != 0) {
    return errno_error("write " + path, errno);
  }
  return {};
}

NodeId random_node_id() {
  std::uint64_t id = 0;
  while (id == 0) id = random_u64();
  return NodeId(id);
}

Error bad_identity(const std::string& path, const std::string& what) {
  return make_error(Errc::corrupt,
                    path + ": " + what +
                        "; restore the file from a backup, or move log/ and checksums/ away together with "
                        "it to let the node start as a new one");
}

/// In a log directory, so that moving the log away ends Store::withhold().
constexpr const char* kWithheldFile = "/withheld";

Error withheld_error() {
  return make_error(Errc::unavailable,
                    "this node became the primary without a complete copy or an intact backup, or its files "
                    "were changed while "
                    "the node was stopped; see `sluice repair adopt` (docs/reference/repairs.md, "
                    "\"An incomplete database\")");
}

/// Has a log with at least one segment.
Result<bool> has_log(FileSystem& fs, const std::string& dir) {
  TRY_ASSIGN(const auto entries, fs.list(dir));
  return std::any_of(entries.begin(), entries.end(),
                     [](const DirEntry& e) { return log_format::parse_segment_name(e.name).has_value(); });
}

struct Identity {
  std::int64_t format = 0;
  NodeId node_id;
  std::optional<Role> last_role;
};

Result<Identity> parse_identity(const std::string& path, ByteView bytes) {
  boost::system::error_code ec;
  const boost::json::value value = boost::json::parse(as_text(bytes), ec);
  const boost::json::object* const object = ec ? nullptr : value.if_object();
  if (object == nullptr) return bad_identity(path, "not a JSON object");
  const auto* format = object->if_contains("format");
  if (format == nullptr || !format->is_int64()) return bad_identity(path, "no \"format\" number");
  if (format->get_int64() < kOldestFormat || format->get_int64() > kFormat) {
    return make_error(
        Errc::unsupported,
        fmt::format("{}: the data directory has format {}, this version of Sluice knows format {}; use the "
                    "version that made it, or another --data directory",
                    path, format->get_int64(), kFormat));
  }
  Identity identity;
  identity.format = format->get_int64();
  const auto* id = object->if_contains("node_id");
  const auto number =
      id != nullptr && id->is_string() ? parse_hex(std::string_view(id->get_string())) : std::nullopt;
  if (!number || *number == 0) return bad_identity(path, "no \"node_id\" of 16 hex digits");
  identity.node_id = NodeId(*number);
  if (const auto* role = object->if_contains("last_role"); role != nullptr && !role->is_null()) {
    const std::string_view text =
        role->is_string() ? std::string_view(role->get_string()) : std::string_view();
    if (text != "primary" && text != "replica")
      return bad_identity(path, "\"last_role\" is neither primary nor replica");
    identity.last_role = text == "primary" ? Role::primary : Role::replica;
  }
  return identity;
}

}  // namespace

Store::Store(FileSystem& fs, Clock& clock, StoreOptions options)
    : fs_(fs), clock_(clock), options_(std::move(options)), markers_(fs, options_.data_dir + "/state") {}

Store::~Store() = default;

Result<std::unique_ptr<Store>> Store::open(FileSystem& fs, Clock& clock, StoreOptions options) {
  std::unique_ptr<Store> store(new Store(fs, clock, std::move(options)));
  TRY(store->make_layout());
  TRY(store->lock_directory());
  TRY(store->make_private());
  TRY(store->load_identity());
  TRY_ASSIGN(store->epochs_, EpochStore::open(fs, store->options_.data_dir + "/epochs"));
  TRY(store->clear_tmp());
  store->files_ = std::make_unique<FileTable>(fs, store->data_dir(), store->node_id_);
  store->manifest_file_ = std::make_unique<ManifestFile>(store->fs(), store->data_dir() + "/manifest",
                                                         [&files = store->files()] { return files.sync(); });
  TRY(store->manifest_file_->load());
  for (const std::string& path : store->manifest_file_->unsynced_at_load())
    store->files_->note_unsynced(path);
  TRY(store->open_existing());
  MutexLock lock(store->tombstones_mutex_);
  TRY_ASSIGN(store->tombstones_, read_tombstones(store->fs(), store->tombstones_path()));
  for (const auto& [name, tombstone] : store->tombstones_) TRY(store->open_tombstone(name, tombstone));
  return store;
}

LogEnds Store::log_ends() const {
  LogEnds ends{{kManifestKey, Txid(manifest().version().sequence)}};
  const auto lineage = epochs().lineage();
  const Epoch adopted = epochs().adopted();
  for (const auto& database : list()) {
    const DatabaseState state = database->state();
    const LogKey key = log_key(database->name());
    // A node that has not caught up with the epoch may still have change sets that the epoch discarded.
    const Copy own{*lineage, std::max(adopted, state.epoch), state.pos.txid};
    const bool is_forgotten = lineage->at_or_before(own.epoch) == nullptr;
    ends[key] = is_forgotten ? own.txid : last_shared_txid(key, own, {*lineage, lineage->number(), own.txid});
  }
  return ends;
}

std::vector<std::string> Store::layout() const {
  return {data_dir(),       fs_dir(),
          log_root(),       checksums_root(),
          tmp_dir(),        markers_.directory(),
          lost_found_dir(), data_dir() + "/install",
          incoming_dir()};
}

Manifest& Store::manifest() const {
  return manifest_file_->manifest();
}

Result<void> Store::make_layout() {
  const std::string& data = options_.data_dir;
  // node.json is written last. Without it, the existing directories may not be durable yet.
  TRY_ASSIGN(const bool identified, fs_.exists(identity_path()));
  bool made = false;
  for (const std::string& dir : layout()) {
    TRY_ASSIGN(const bool there, fs_.exists(dir));
    if (there) continue;
    TRY(fs_.make_directories(dir));
    made = true;
  }
  // Avoid needless syncs: clients wait during a hot restart, and a sync on a busy disk takes seconds.
  if (identified && !made) return {};
  TRY(fs_.sync_directory(data));
  if (!identified) TRY(fs_.sync_directory(parent_directory(data)));
  return {};
}

// I12. The subdirectories are private too, because the root of a volume may belong to another user. The mode
// of fs/ is that of the mount's root.
Result<void> Store::make_private() {
  for (const std::string& dir : layout()) {
    struct stat st{};
    if (const int err = confined::stat(fs_.locate(dir + "/"), st)) {
      return errno_error(dir + " must be a directory (use a bind mount instead of a symbolic link)", err);
    }
    if (dir == fs_dir() || (st.st_mode & 077) == 0) continue;
    if (const int err = confined::chmod(fs_.locate(dir), st.st_mode & 07700)) {
      LOG_WARN("{}; other users may reach the databases until you run chmod 700 on it",
               errno_error("make " + dir + " private", err).message);
    }
  }
  return {};
}

Result<void> Store::lock_directory() {
  const std::string path = options_.data_dir + "/lock";
  UniqueFd fd;
  if (const int err = confined::open_regular(fs_.locate(path), O_RDWR | O_CREAT, 0600, fd))
    return errno_error("open " + path, err);
  if (const int err = lock_file(fd.get()); err != 0) {
    if (err != EAGAIN) return errno_error("lock " + path, err);
    const std::string text = read_lock_text(fd.get());
    const std::string_view pid = text.empty() ? std::string_view("unknown") : first_line(text);
    return make_error(Errc::in_use,
                      fmt::format("data directory {} is in use by process {}; stop it, or use another "
                                  "--data directory",
                                  options_.data_dir, pid));
  }
  // The file needs no sync: if it names the current boot, it was written during this boot.
  const std::string before = read_lock_text(fd.get());
  const std::string boot(boot_line(before));
  machine_restarted_ = boot != to_hex(boot_number());
  TRY(write_lock_text(fd.get(), path,
                      std::to_string(::getpid()) + "\n" + (boot.empty() ? "-" : boot) + "\n"));
  lock_ = std::move(fd);
  return {};
}

void Store::mark_files_untrusted() {
  files_untrusted_ = true;
  const Result<void> noted =
      write_lock_text(lock_.get(), options_.data_dir + "/lock", std::to_string(::getpid()) + "\n-\n");
  if (noted.has_error()) LOG_ERROR("{}", noted.error().message);
}

Result<void> Store::note_recovered() {
  if (files_untrusted_) return {};
  return write_lock_text(lock_.get(), options_.data_dir + "/lock",
                         std::to_string(::getpid()) + "\n" + to_hex(boot_number()) + "\n");
}

Result<void> Store::load_identity() {
  const std::string path = identity_path();
  auto bytes = read_file(fs_, path, kMaxNodeFile);
  if (bytes.has_value()) {
    TRY_ASSIGN(const Identity identity, parse_identity(path, *bytes));
    // A program for the former format would take this one's manifest for a damaged one.
    if (identity.format != kFormat) TRY(save_identity(identity.node_id, identity.last_role));
    node_id_ = identity.node_id;
    MutexLock lock(mutex_);
    last_role_ = identity.last_role;
    return {};
  }
  if (bytes.error().code == Errc::too_large) return bad_identity(path, "it is too large");
  if (bytes.error().code != Errc::not_found) return std::move(bytes).error();
  TRY_ASSIGN(const auto logs, fs_.list(log_root()));
  if (!logs.empty()) return bad_identity(path, "it is missing, but the directory has databases");
  node_id_ = random_node_id();
  return save_identity(node_id(), std::nullopt);
}

Result<void> Store::save_identity(NodeId node, std::optional<Role> role) {
  boost::json::object object;
  object["format"] = kFormat;
  object["node_id"] = to_hex(node.value());
  object["last_role"] = role ? boost::json::value(role_name(*role)) : boost::json::value(nullptr);
  return write_file_atomically(fs_, identity_path(), as_bytes(boost::json::serialize(object) + "\n"));
}

Result<void> Store::renew_node_id() {
  MutexLock identity(identity_mutex_);
  const NodeId renewed = random_node_id();
  TRY(save_identity(renewed, last_role()));
  const NodeId original = node_id_.exchange(renewed);
  LOG_WARN("{} is a copy of the data directory of node {}; this node continues as the new node {}",
           options_.data_dir, to_hex(original.value()), to_hex(renewed.value()));
  return {};
}

std::optional<Role> Store::last_role() const {
  MutexLock lock(mutex_);
  return last_role_;
}

Result<void> Store::set_last_role(Role role) {
  MutexLock identity(identity_mutex_);
  if (last_role() == role) return {};
  TRY(save_identity(node_id(), role));
  MutexLock lock(mutex_);
  last_role_ = role;
  return {};
}

Result<void> Store::clear_tmp() {
  TRY_ASSIGN(const auto entries, fs_.list(tmp_dir()));
  for (const DirEntry& entry : entries) {
    if (!entry.is_directory) TRY(fs_.unlink(tmp_dir() + "/" + entry.name));
  }
  return {};
}

Result<void> Store::open_existing() {
  TRY_ASSIGN(const auto entries, fs_.list(log_root()));
  for (const DirEntry& entry : entries) {
    if (!entry.is_directory) continue;
    const auto name = names().find(entry.name);
    if (name.has_error() || check_database_name(*name).has_error()) {
      LOG_WARN("{}/{} is not the log of a database; ignored", log_root(), entry.name);
      continue;
    }
    TRY_ASSIGN(const bool withheld, fs_.exists(log_root() + "/" + entry.name + kWithheldFile));
    if (withheld) {
      MutexLock lock(mutex_);
      damaged_.emplace(*name, withheld_error());
      continue;
    }
    TRY_ASSIGN(const bool has_segments, has_log(fs_, log_root() + "/" + entry.name));
    if (!has_segments) {  // it never had content, or its removal was interrupted
      // An empty log is the only evidence that an encrypted file of unknown page size is a database.
      if (const auto file = file_exists(fs_, backing_path(*name)); file.has_value() && *file) continue;
      ignore_error(unlink_if_exists(fs_, checksums_root() + "/" + entry.name), "the next start tries again");
      ignore_error(fs_.remove_directory(log_root() + "/" + entry.name), "the next start tries again");
      continue;
    }
    auto opened = open_database(*name);
    if (!opened.has_error()) continue;
    if (!is_damage(opened.error())) return std::move(opened).error();
    MutexLock lock(mutex_);
    Error error = with_context("its change log cannot be used", std::move(opened).error());
    error.message += " (docs/reference/repairs.md, \"A damaged change log\")";
    damaged_.emplace(*name, std::move(error));
  }
  return {};
}

// A log of that name has been left by an interrupted expire(), or continues after the deletion.
Result<void> Store::open_tombstone(const std::string& name, const Tombstone& tombstone) {
  if (const auto database = find(name)) return database->expire(tombstone);
  if (is_damaged(name)) return {};
  const std::string escaped = escape_name(name);
  auto database =
      Database::open_expired(fs_, name, log_root() + "/" + escaped, checksums_root() + "/" + escaped, clock_,
                             options_.database, tombstone);
  MutexLock lock(mutex_);
  database->set_observer(observer_);
  databases_.emplace(name, std::move(database));
  return {};
}

Result<void> Store::save_tombstones(Tombstones all) {
  if (all != tombstones_) TRY(write_tombstones(fs_, tombstones_path(), all));
  tombstones_ = std::move(all);
  return {};
}

Result<void> Store::expire_deleted() {
  MutexLock lock(tombstones_mutex_);
  Tombstones all;
  std::vector<std::pair<std::shared_ptr<Database>, Tombstone>> due;
  for (const auto& database : list()) {
    const auto tombstone = database->expirable(options_.retention);
    if (!tombstone) continue;
    if (tombstone->txid != Txid(0)) all.emplace(database->name(), *tombstone);
    if (database->expired()) continue;
    // A file without a position is about to get its first commit.
    TRY_ASSIGN(const bool is_new,
               tombstone->txid == Txid(0) ? file_exists(fs_, backing_path(database->name())) : false);
    if (!is_new) due.emplace_back(database, *tombstone);
  }
  TRY(save_tombstones(std::move(all)));
  Result<void> outcome;
  for (const auto& [database, tombstone] : due) {
    MutexLock opening(opening_.of(database->name()));
    if (find(database->name()) != database) continue;
    if (const Result<void> expired = database->expire(tombstone); expired.has_error()) outcome = expired;
  }
  return outcome;
}

Result<void> Store::add_tombstones(const Tombstones& tombstones) {
  MutexLock lock(tombstones_mutex_);
  Tombstones all = tombstones_;
  for (const auto& [name, tombstone] : tombstones) {
    TRY(names().record(name));
    if (find(name) == nullptr) all[name] = tombstone;
  }
  TRY(save_tombstones(std::move(all)));
  for (const auto& [name, tombstone] : tombstones) {
    MutexLock opening(opening_.of(name));
    if (find(name) == nullptr) TRY(open_tombstone(name, tombstone));
  }
  return {};
}

std::map<std::string, Error> Store::damaged() const {
  MutexLock lock(mutex_);
  return damaged_;
}

bool Store::is_damaged(const std::string& name) const {
  MutexLock lock(mutex_);
  return damaged_.contains(name);
}

Result<void> Store::withhold(const std::string& name) {
  MutexLock opening(opening_.of(name));
  TRY(fs_.make_directories(log_root() + "/" + escape_name(name)));  // an expired database has none
  TRY(write_file_atomically(fs_, log_root() + "/" + escape_name(name) + kWithheldFile, ByteView()));
  MutexLock lock(mutex_);
  databases_.erase(name);
  damaged_.emplace(name, withheld_error());
  return {};
}

Result<void> Store::release_withheld(FunctionRef<bool(Database&)> is_complete) {
  for (const auto& entry : damaged()) {
    const std::string& name = entry.first;
    const std::string log_dir = log_root() + "/" + escape_name(name);
    TRY_ASSIGN(const bool withheld, fs_.exists(log_dir + kWithheldFile));
    if (!withheld) continue;
    const auto database = Database::open(fs_, name, log_dir, checksums_root() + "/" + escape_name(name),
                                         clock_, options_.database);
    if (database.has_error() || !is_complete(**database)) continue;
    TRY(fs_.unlink(log_dir + kWithheldFile));
    TRY(fs_.sync_directory(log_dir));
    LOG_INFO("{}: served again", name);
    MutexLock lock(mutex_);
    (*database)->set_observer(observer_);
    damaged_.erase(name);
    databases_.emplace(name, *database);
  }
  return {};
}

Result<std::string> Store::quarantine_log(const std::string& name) {
  const std::string escaped = escape_name(name);
  std::string directory;
  {
    MutexLock opening(opening_.of(name));
    for (unsigned n = 1;; ++n) {
      directory = lost_found_dir() + "/" + escaped + "-log-" + std::to_string(n);
      TRY_ASSIGN(const bool taken, fs_.exists(directory));
      if (!taken) break;
    }
    TRY(fs_.rename(log_root() + "/" + escaped, directory));
    TRY(fs_.sync_directory(lost_found_dir()));
    TRY(fs_.sync_directory(log_root()));
    MutexLock lock(mutex_);
    damaged_.erase(name);
  }
  TRY(open_database(name));
  return directory;
}

std::optional<struct stat> Store::stat(const std::string& path) const {
  struct stat st{};
  return confined::stat(locate(path), st) == 0 ? std::optional(st) : std::nullopt;
}

bool Store::is_logged(const std::string& name) const {
  const auto database = find(name);
  return database != nullptr && !database->deleted();
}

std::shared_ptr<Database> Store::find(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto it = databases_.find(name);
  return it == databases_.end() ? nullptr : it->second;
}

Result<std::shared_ptr<Database>> Store::open_database(const std::string& name) {
  if (auto database = find(name)) return database;
  TRY(check_database_name(name));
  const std::string escaped = escape_name(name);
  TRY(check_name_length(name));
  MutexLock opening(opening_.of(name));
  if (auto database = find(name)) return database;
  {
    MutexLock lock(mutex_);
    if (const auto it = damaged_.find(name); it != damaged_.end()) return it->second;
  }
  TRY(names().record(name));
  TRY_ASSIGN(auto database, Database::open(fs_, name, log_root() + "/" + escaped,
                                           checksums_root() + "/" + escaped, clock_, options_.database));
  MutexLock lock(mutex_);
  if (observer_ != nullptr) database->set_observer(observer_);
  CHECK(!databases_.contains(name));  // one log has one writer
  databases_.emplace(name, database);
  return database;
}

std::vector<std::shared_ptr<Database>> Store::list() const {
  MutexLock lock(mutex_);
  std::vector<std::shared_ptr<Database>> all;
  all.reserve(databases_.size());
  for (const auto& [name, database] : databases_) all.push_back(database);
  return all;
}

Result<void> Store::remove_database(const std::string& name) {
  MutexLock opening(opening_.of(name));
  std::shared_ptr<Database> database;
  {
    MutexLock lock(mutex_);
    const auto it = databases_.find(name);
    if (it == databases_.end()) return make_error(Errc::not_found, "no database " + name);
    database = it->second;
    databases_.erase(it);
  }
  database->set_observer(nullptr);
  {
    MutexLock lock(mutex_);
    if (observer_ != nullptr) observer_->on_removed(name);
  }
  {
    MutexLock commit(database->commit_mutex());
    TRY(database->log().remove_all());
  }
  TRY(unlink_if_exists(fs_, checksums_root() + "/" + escape_name(name)));
  return fs_.sync_directory(checksums_root());
}

void Store::set_observer(DatabaseObserver* observer) {
  MutexLock lock(mutex_);
  observer_ = observer;
  for (const auto& [name, database] : databases_) database->set_observer(observer);
}

}  // namespace sluice::storage
