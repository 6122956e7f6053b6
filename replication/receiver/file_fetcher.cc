#include "replication/receiver/file_fetcher.h"

#include <algorithm>

#include "storage/tree/manifest/manifest_file.h"

namespace sluice::replication {
namespace {

using storage::FileVersion;
using storage::ManifestEntry;

constexpr std::uint64_t kWindowBytes = kMaxRequestedBytes / 2;
constexpr std::size_t kMaxRunningRequests = 256;  ///< each may have a file open
constexpr Duration kFirstFileRetry = std::chrono::seconds(1);
constexpr Duration kLastFileRetry = std::chrono::seconds(30);

}  // namespace

// ---- Planning ----

Result<void> FileFetcher::apply(storage::ManifestUpdate update, Epoch epoch, bool may_wait, Done done) {
  if (waiting_) return make_error(Errc::protocol, "the primary sent a manifest update out of turn");
  epoch_ = epoch;
  for (const storage::DirectoryMove& move : update.moves) move_wanted(move);
  const auto is_superseded = [&update](const auto& one) {
    return update.complete || update.entries.contains(one.first);
  };
  std::erase_if(wanted_, is_superseded);
  for (const auto& problem : store_.files().problems()) {
    // The report of a damaged or missing file ends only when the file is replaced or removed.
    const ManifestEntry own = store_.manifest().find(problem.first);
    const bool is_lost = own.is_file() && own.content == nullptr && !problem.second.is_lacking;
    if (is_superseded(problem) && !is_lost) store_.files().clear_problem(problem.first);
  }

  if (background_ != nullptr && !wanted_.contains(background_->file.path())) {
    background_->state = Transfer::State::failed;
    std::exchange(background_, nullptr)->file.discard();
  }

  Waiting waiting{std::move(update), std::move(done)};
  std::set<std::string> staged_paths;
  if (background_ != nullptr) staged_paths.insert(background_->file.staged_path());
  std::map<std::pair<std::uint64_t, storage::Digest>, TransferPtr> by_version;
  for (auto& [path, entry] : store_.manifest().difference(waiting.update)) {
    if (!entry.is_file()) continue;
    const storage::ContentPtr local = find_locally(path, entry.file);
    if (local != nullptr || entry.file.size == 0) {
      waiting.update.entries[path].content = local;
      continue;
    }
    if (!may_wait) {
      wanted_[path] = {entry};
      keep_own_entry(waiting.update, path);
      continue;
    }
    TransferPtr& transfer = by_version[{entry.file.id, entry.file.digest}];
    if (transfer == nullptr) {
      const std::string resumable = staged_path_of(entry.file);
      transfer =
          make_transfer(path, entry.file,
                        staged_paths.insert(resumable).second ? resumable : store_.files().temporary_path());
      unrequested_.push_back(transfer);
      ++waiting.unfinished;
    }
    waiting.transfers[path] = transfer;
  }
  waiting_ = std::move(waiting);
  pump();
  return {};
}

// The file may have another name here, or another id after a failover or a recovery.
storage::ContentPtr FileFetcher::find_locally(const std::string& path, const FileVersion& version) const {
  for (const storage::FileTable::View& own : {store_.files().find(version.id), store_.files().find(path)})
    if (own.content != nullptr && own.version.has_same_content(version)) return own.content;
  return nullptr;
}

// The name lets the transfer of a later version, or that of the next connection, resume this one.
std::string FileFetcher::staged_path_of(const FileVersion& version) const {
  return store_.incoming_dir() + "/" + to_hex(version.id);
}

FileFetcher::TransferPtr FileFetcher::make_transfer(const std::string& path, const FileVersion& version,
                                                    std::string staged_path) {
  return std::make_shared<Transfer>(
      Transfer{{store_.files(), store_.fs(), path, version, store_.files().find(version.id).revision(),
                std::move(staged_path)}});
}

void FileFetcher::move_wanted(const storage::DirectoryMove& move) {
  std::erase_if(wanted_, [&move](const auto& one) { return storage::is_at_or_below(one.first, move.to); });
  while (!storage::range_below(wanted_, move.from).empty()) {
    auto wanted = wanted_.extract(storage::range_below(wanted_, move.from).begin());
    wanted.key().replace(0, move.from.size(), move.to);
    wanted_.insert(std::move(wanted));
  }
  for (const auto& [path, problem] : store_.files().problems()) {
    if (!storage::is_at_or_below(path, move.from)) continue;
    store_.files().report(move.to + path.substr(move.from.size()), problem);
    store_.files().clear_problem(path);
  }
}

void FileFetcher::keep_own_entry(storage::ManifestUpdate& update, const std::string& path) const {
  ManifestEntry& entry = update.entries.at(path);
  const ManifestEntry own = store_.manifest().find_after(update.moves, path);
  if (!own.is_file()) {
    entry = {};
  } else if (own.file.id == entry.file.id && own.content != nullptr) {  // with the new owner and mode
    entry.file = own.file;
    entry.content = own.content;
  } else {
    entry = own;
  }
}

// ---- Transfers ----

void FileFetcher::pump() {
  for (; !unrequested_.empty(); unrequested_.pop_front())
    if (!request_pieces(unrequested_.front(), kWindowBytes)) return;
  if (waiting_ && waiting_->unfinished != 0) return;
  if (waiting_) apply_waiting();
  while (requests_.empty()) {
    if (background_ == nullptr) begin_background();
    if (background_ == nullptr) return;
    request_pieces(background_, FileTransfer::kPieceBytes);
    if (background_->state != Transfer::State::running) apply_background();
  }
}

bool FileFetcher::request_pieces(const TransferPtr& transfer, std::uint64_t window_bytes) {
  while (transfer->state == Transfer::State::running) {
    if (requested_bytes_ >= window_bytes || requests_.size() >= kMaxRunningRequests) return false;
    const Result<std::optional<FileRequest>> next = transfer->file.next_request();
    if (next.has_error()) fail(transfer, next.error());
    if (next.has_value() && transfer->file.is_complete()) end(transfer, Transfer::State::complete);
    if (next.has_error() || !*next) break;
    upstream_->send(**next);
    requests_.push_back({transfer, **next});
    requested_bytes_ += (*next)->length;
  }
  return true;
}

Result<void> FileFetcher::received(const FileData& data, ByteView payload) {
  const auto fits = [&](const FileRequest& sent) {
    return !data.error.empty() ||
           (sent.wants_digests ? payload.size() <= sent.length : payload.size() == sent.length);
  };
  if (requests_.empty() || !fits(requests_.front().sent))
    return make_error(Errc::protocol, "the primary sent bytes of a file that were not requested");
  const auto [transfer, sent] = std::move(requests_.front());
  requests_.pop_front();
  requested_bytes_ -= sent.length;
  if (transfer->state == Transfer::State::running) {
    const Result<void> stored =
        data.error.empty() ? transfer->file.received(sent, payload) : make_error(Errc::corrupt, data.error);
    if (stored.has_error()) fail(transfer, stored.error());
    if (stored.has_value() && transfer != background_) unrequested_.push_front(transfer);
  }
  const std::size_t running = requests_.size();
  pump();
  // The upstream node treats requests as progress. Once all pieces are requested, send empty requests.
  if (waiting_ && running != 0 && requests_.size() == running) upstream_->send(FileRequest{});
  return {};
}

// Errc::corrupt blames the upstream node.
void FileFetcher::fail(const TransferPtr& transfer, const Error& error) {
  transfer->file.discard();  // a full disk needs the space for the databases
  const bool is_this_disk = error.code != Errc::corrupt;
  const std::string cause =
      is_this_disk ? "this node cannot store it: " : upstream_->name() + " cannot send it: ";
  store_.files().report(transfer->file.path(), {cause + error.message, is_this_disk});
  end(transfer, Transfer::State::failed);
}

void FileFetcher::end(const TransferPtr& transfer, Transfer::State state) {
  transfer->state = state;
  if (transfer != background_) --waiting_->unfinished;
}

void FileFetcher::postpone(const std::string& path, const ManifestEntry& entry) {
  Wanted& wanted = wanted_.try_emplace(path, Wanted{entry}).first->second;
  wanted.entry.content.reset();
  wanted.pause = std::clamp(2 * wanted.pause, kFirstFileRetry, kLastFileRetry);
  wanted.due = deadline_in(wanted.pause);
}

// ---- Applying ----

// I5: the content is on disk before it gets its name.
void FileFetcher::apply_waiting() {
  Waiting waiting = std::move(*waiting_);
  waiting_.reset();
  std::vector<std::string> staged;
  for (const auto& [path, transfer] : waiting.transfers)
    if (transfer->state == Transfer::State::complete && transfer->file.needs_sync())
      staged.push_back(transfer->file.staged_path());
  const Result<void> synced = storage::sync_paths(store_.fs(), staged, store_.data_dir());
  for (const auto& [path, transfer] : waiting.transfers) {
    if (transfer->state == Transfer::State::complete && transfer->content == nullptr)
      transfer->content = transfer->file.finish();
    if (synced.has_error())
      store_.files().report(path, {"this node cannot store it: " + synced.error().message, true});
    if (transfer->content != nullptr && synced.has_value()) {
      waiting.update.entries.at(path).content = transfer->content;
    } else {
      postpone(path, waiting.update.entries.at(path));
      keep_own_entry(waiting.update, path);
    }
  }
  version_ = waiting.update.version;
  const Result<void> applied = apply_now(waiting.update);
  if (waiting.update.complete) remove_unused_staged_files();
  waiting.done(applied);
}

Result<void> FileFetcher::apply_now(const storage::ManifestUpdate& update) {
  TRY(replica_.apply_manifest(update, epoch_));
  store_.manifest_file().save();
  for (const auto& [path, problem] : store_.files().problems()) {
    const auto entry = update.entries.find(path);
    if (entry != update.entries.end() && entry->second.is_file() &&
        entry->second != store_.manifest().find(path))
      postpone(path, entry->second);
  }
  return {};
}

void FileFetcher::begin_background() {
  const auto next =
      std::ranges::min_element(wanted_, {}, [](const auto& wanted) { return wanted.second.due; });
  if (next == wanted_.end() || next->second.due > monotonic_now()) return;
  background_ = make_transfer(next->first, next->second.entry.file, staged_path_of(next->second.entry.file));
}

void FileFetcher::apply_background() {
  const TransferPtr transfer = std::exchange(background_, nullptr);
  FileTransfer& file = transfer->file;
  ManifestEntry entry = wanted_.at(file.path()).entry;
  if (entry.file != file.version()) return file.discard();  // a move has given the name to another file
  if (transfer->state != Transfer::State::complete ||
      storage::sync_paths(store_.fs(), {file.staged_path()}, store_.data_dir()).has_error()) {
    file.discard();  // a second fsync would succeed without writing the data
    return postpone(file.path(), entry);
  }
  wanted_.erase(file.path());
  entry.content = file.finish();
  store_.files().clear_problem(file.path());
  ignore_error(apply_now({version_, false, {{file.path(), std::move(entry)}}}), "the file stays as it was");
}

// The first update of a connection shows which of the earlier transfers will never resume.
void FileFetcher::remove_unused_staged_files() const {
  std::set<std::string> resumable;
  for (const auto& [path, wanted] : wanted_) resumable.insert(to_hex(wanted.entry.file.id));
  for (const DirEntry& file : value_or(store_.fs().list(store_.incoming_dir()), {}, "they stay"))
    if (!resumable.contains(file.name))
      ignore_error(store_.fs().unlink(store_.incoming_dir() + "/" + file.name),
                   "a leftover file only wastes space");
}

}  // namespace sluice::replication
