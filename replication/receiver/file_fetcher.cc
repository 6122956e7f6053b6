#include "replication/receiver/file_fetcher.h"

#include <fmt/format.h>

#include <algorithm>

#include "storage/tree/manifest/manifest_file.h"

namespace sluice::replication {
namespace {

using storage::FileVersion;
using storage::ManifestEntry;

constexpr std::uint64_t kRequiredWindowBytes = kMaxRequestedBytes / 2;
/// Also the window of a background transfer. A piece must cross a slow link within the quorum's timeout.
constexpr std::uint64_t kFilePieceBytes = 256u << 10;
constexpr std::size_t kMaxRunningRequests = 256;  ///< each may have a file open
constexpr Duration kFirstFileRetry = std::chrono::seconds(1);
constexpr Duration kLastFileRetry = std::chrono::seconds(30);

}  // namespace

// ---- Planning ----

Result<void> FileFetcher::apply(storage::ManifestUpdate update, Epoch epoch, bool may_wait, Done done) {
  if (waiting_) return make_error(Errc::protocol, "the primary sent a manifest update out of turn");
  epoch_ = epoch;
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

  Waiting waiting{std::move(update), std::move(done)};
  std::map<std::pair<std::uint64_t, storage::Digest>, TransferPtr> by_version;
  for (auto& [path, entry] : store_.manifest().difference(waiting.update)) {
    if (!entry.is_file()) continue;
    const storage::ContentPtr local = find_locally(path, entry.file);
    if (local != nullptr || entry.file.size == 0) {
      waiting.update.entries[path].content = local;
      continue;
    }
    const FileVersion own = store_.manifest().find(path).file;
    const bool is_optional = entry.file.is_open && own.sequence == entry.file.sequence &&
                             (own.id == entry.file.id || own.sequence == 0);
    if (is_optional || !may_wait) {
      wanted_[path] = {entry};
      keep_own_entry(waiting.update, path);
      continue;
    }
    TransferPtr& transfer = by_version[{entry.file.id, entry.file.digest}];
    if (transfer == nullptr) {
      transfer = make_transfer(path, entry.file);
      unrequested_.push_back(transfer);
      ++waiting.unfinished;
    }
    waiting.transfers[path] = transfer;
  }
  if (background_ != nullptr && !wanted_.contains(background_->path)) {
    end(background_, Transfer::State::failed);
    std::exchange(background_, nullptr)->staged->discard();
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

FileFetcher::TransferPtr FileFetcher::make_transfer(const std::string& path, const FileVersion& version) {
  storage::FileTable::View base = store_.files().find(version.id);
  if (base.version.generation != version.generation || base.version.size >= version.size ||
      base.version.size == 0)
    base = {};
  // The name lets the transfer of a later version, or that of the next connection, resume this one.
  const std::string staged_path = fmt::format("{}/{}-{}-{}", store_.incoming_dir(), to_hex(version.id),
                                              to_hex(version.generation), base.version.size);
  auto transfer = std::make_shared<Transfer>(Transfer{path, version, nullptr});
  if (background_ != nullptr && background_->staged->path() == staged_path) {
    end(background_, Transfer::State::failed);
    transfer->staged = std::exchange(background_, nullptr)->staged;  // it has hashed its bytes already
  } else {
    transfer->staged = std::make_shared<storage::StagedFile>(store_.files(), store_.fs(), staged_path, base);
  }
  return transfer;
}

void FileFetcher::keep_own_entry(storage::ManifestUpdate& update, const std::string& path) const {
  ManifestEntry& entry = update.entries.at(path);
  const ManifestEntry own = store_.manifest().find(path);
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
  for (; !unrequested_.empty(); unrequested_.pop_front()) {
    const TransferPtr transfer = unrequested_.front();
    if (requests_.size() >= kMaxRunningRequests) return;
    request_pieces(transfer, kRequiredWindowBytes);
    if (transfer->state == Transfer::State::running && transfer->requested < transfer->version.size) return;
  }
  if (waiting_ && waiting_->unfinished != 0) return;
  if (waiting_) apply_waiting();
  while (requests_.empty()) {
    if (background_ == nullptr) begin_background();
    if (background_ == nullptr) return;
    request_pieces(background_, kFilePieceBytes);
    if (background_->state != Transfer::State::running) apply_background();
  }
}

void FileFetcher::request_pieces(const TransferPtr& transfer, std::uint64_t window_bytes) {
  while (transfer->state == Transfer::State::waiting) {
    transfer->state = Transfer::State::running;
    const Result<void> opened = transfer->staged->open(transfer->version.size);
    if (opened.has_error()) return fail(transfer, opened.error(), true);
    transfer->requested = transfer->staged->size();
    if (transfer->requested == transfer->version.size) check(transfer);
  }
  while (transfer->state == Transfer::State::running && transfer->requested < transfer->version.size &&
         requested_bytes_ < window_bytes) {
    const auto length =
        static_cast<std::uint32_t>(std::min(transfer->version.size - transfer->requested, kFilePieceBytes));
    upstream_->send(FileRequest{transfer->path, transfer->version.generation, transfer->requested, length});
    requests_.push_back({transfer, transfer->staged, length});
    transfer->requested += length;
    requested_bytes_ += length;
  }
}

Result<void> FileFetcher::received(const FileData& data, ByteView payload) {
  if (requests_.empty() || (data.error.empty() && payload.size() != requests_.front().length))
    return make_error(Errc::protocol, "the primary sent bytes of a file that were not requested");
  const Request request = std::move(requests_.front());
  requests_.pop_front();
  requested_bytes_ -= request.length;
  const TransferPtr& transfer = request.transfer;
  if (transfer->state == Transfer::State::running && transfer->staged == request.staged) {
    if (!data.error.empty()) {
      fail(transfer, make_error(Errc::unavailable, data.error), false);
    } else if (const Result<void> stored = transfer->staged->append(payload); stored.has_error()) {
      fail(transfer, stored.error(), true);
    } else if (transfer->staged->size() == transfer->version.size) {
      check(transfer);
      if (transfer->state == Transfer::State::waiting && transfer != background_)
        unrequested_.push_back(transfer);
    }
  }
  // The upstream node treats requests as progress. Once all pieces are requested, send empty requests.
  if (waiting_ && unrequested_.empty() && !requests_.empty()) upstream_->send(FileRequest{});
  pump();
  return {};
}

// After a wrong digest, the transfer begins again without the bytes that this node had before.
void FileFetcher::check(const TransferPtr& transfer) {
  const Result<void> checked = transfer->staged->check(transfer->version);
  if (checked.has_value()) return end(transfer, Transfer::State::complete);
  if (!std::exchange(transfer->may_restart, false)) return fail(transfer, checked.error(), false);
  transfer->staged->discard();
  transfer->staged =
      std::make_shared<storage::StagedFile>(store_.files(), store_.fs(), transfer->staged->path());
  transfer->state = Transfer::State::waiting;
}

void FileFetcher::fail(const TransferPtr& transfer, const Error& error, bool is_this_disk) {
  transfer->staged->discard();  // a full disk needs the space for the databases
  const std::string cause =
      is_this_disk ? "this node cannot store it: " : upstream_->name() + " cannot send it: ";
  const bool is_required = transfer->version.sequence != store_.manifest().find(transfer->path).file.sequence;
  // An open file can be overwritten during its transfer, and its next version follows soon.
  if (is_required || is_this_disk || transfer->version.is_found)
    store_.files().report(transfer->path, {cause + error.message, is_this_disk && is_required});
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
    if (transfer->state == Transfer::State::complete && transfer->staged->base_size() == 0)
      staged.push_back(transfer->staged->path());
  const Result<void> synced = storage::sync_paths(store_.fs(), staged, store_.data_dir());
  for (const auto& [path, transfer] : waiting.transfers) {
    if (transfer->state == Transfer::State::complete && transfer->content == nullptr)
      transfer->content = transfer->staged->finish();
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
  background_ = make_transfer(next->first, next->second.entry.file);
}

// A later version may be wanted by now. This one still brings the file forward.
void FileFetcher::apply_background() {
  const TransferPtr transfer = std::exchange(background_, nullptr);
  const std::string& path = transfer->path;
  const Wanted wanted = wanted_.extract(path).mapped();
  const bool is_latest = wanted.entry.file == transfer->version;
  if (!is_latest) wanted_[path] = {wanted.entry, monotonic_now()};
  if (!is_latest && wanted.entry.file.id != transfer->version.id) return transfer->staged->discard();
  if (transfer->state != Transfer::State::complete ||
      storage::sync_paths(store_.fs(), {transfer->staged->path()}, store_.data_dir()).has_error()) {
    transfer->staged->discard();  // a second fsync would succeed without writing the data
    if (!is_latest) return;
    wanted_[path] = wanted;
    return postpone(path, wanted.entry);
  }
  ManifestEntry entry = wanted.entry;
  entry.file = transfer->version;
  entry.content = transfer->staged->finish();
  store_.files().clear_problem(path);
  (void)apply_now({version_, false, {{path, std::move(entry)}}});
}

// The first update of a connection shows which of the earlier transfers will never resume.
void FileFetcher::remove_unused_staged_files() const {
  std::set<std::string> generations;
  for (const auto& [path, wanted] : wanted_)
    generations.insert(to_hex(wanted.entry.file.id) + "-" + to_hex(wanted.entry.file.generation));
  for (const DirEntry& file : value_or(store_.fs().list(store_.incoming_dir()), {}))
    if (!generations.contains(file.name.substr(0, file.name.rfind('-'))))
      (void)store_.fs().unlink(store_.incoming_dir() + "/" + file.name);
}

}  // namespace sluice::replication
