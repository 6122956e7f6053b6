#include "replication/receiver/manifest_feed.h"

#include "storage/tree/manifest/manifest_file.h"

namespace sluice::replication {
namespace {

/// Returns ManifestUpdate::former entries for the databases that `other` lists and `own` does not, and for
/// their directories. Where the two disagree about a path's permissions, only the database's owner keeps
/// access.
storage::ManifestEntries former_entries_of_unlisted_databases(const storage::Manifest& own,
                                                              const storage::ManifestUpdate& other) {
  using storage::EntryType;
  const storage::ManifestEntries known = own.former();
  storage::ManifestEntries added;
  for (const auto& [name, database] : other.entries) {
    if (database.type != EntryType::database || own.find(name).type == EntryType::database) continue;
    bool agrees = true;
    std::vector<std::string> paths = storage::directories_above(name);
    paths.push_back(name);
    for (const std::string& path : paths) {
      const auto theirs = other.entries.find(path);
      if (theirs == other.entries.end()) continue;  // the sender omits entries that this node has
      const std::string key = storage::former_key(database.uid, path);
      const storage::ManifestEntry listed = own.find(path);
      storage::ManifestEntry former = theirs->second;
      former.listed_at = {};
      const auto disagrees = [&](const storage::ManifestEntry& now) {
        return path == name ? now != former : now.type != former.type || storage::may_grant_more(now, former);
      };
      if (listed.type != EntryType::absent && disagrees(listed)) agrees = false;
      if (known.contains(key) && disagrees(known.at(key))) agrees = false;
      if (path == name || !known.contains(key)) added[key] = former;
    }
    if (!agrees) added.at(storage::former_key(database.uid, name)).mode &= 0700;
  }
  return added;
}

/// The entries of the files that `store` lists without their content, and that `other` has too.
storage::ManifestEntries lost_files_in(const storage::ManifestUpdate& other, const storage::Store& store) {
  storage::ManifestEntries wanted;
  for (const auto& [path, problem] : store.files().problems()) {
    storage::ManifestEntry own = store.manifest().find(path);
    const auto theirs = other.entries.find(path);
    if (!own.is_file() || own.content != nullptr || theirs == other.entries.end()) continue;
    if (!theirs->second.file.has_same_content(own.file)) continue;
    own.file.is_found = false;
    wanted.emplace(path, own);
  }
  return wanted;
}

}  // namespace

// A member must not omit an entry whose content this node lacks.
storage::ManifestSummary ManifestFeed::summary() const {
  const storage::Store* const store = context_.replica.store();
  if (store == nullptr || (accept_ == Accept::newer && !store->files().problems().empty())) return {};
  return storage::summarize(store->manifest());
}

bool ManifestFeed::lacks_files() const {
  const storage::Store* const store = context_.replica.store();
  return context_.replica.lacks_space_for_names() || (store != nullptr && store->files().lacks_files());
}

void ManifestFeed::set_upstream(PeerPtr upstream) {
  context_.tasks.post(queue_, [this, peer = std::move(upstream)] {
    const bool can_fetch = peer != nullptr && context_.replica.store() != nullptr;
    fetcher_ = can_fetch ? std::make_unique<FileFetcher>(context_.replica, peer) : nullptr;
  });
}

void ManifestFeed::push(Bytes encoded, const ManifestPart& last, Epoch epoch, Done done) {
  context_.tasks.post(queue_, [this, encoded = std::move(encoded), last, epoch, done = std::move(done)] {
    hold_point("manifest-update");
    const Done on_loop = [this, done](const Result<void>& applied) {
      loop_.post([done, applied] { done(applied); });
    };
    if (const Result<void> begun = begin(encoded, last, epoch, on_loop); begun.has_error()) on_loop(begun);
  });
}

Result<void> ManifestFeed::begin(ByteView encoded, const ManifestPart& last, Epoch epoch, const Done& done) {
  TRY_ASSIGN(storage::ManifestUpdate update, storage::decode_manifest_update(encoded));
  storage::ManifestFile* const file = context_.replica.manifest_file();
  if (file != nullptr && !update.complete && file->manifest().empty())
    return make_error(Errc::corrupt, "the first manifest update is not complete");
  if (file == nullptr) {
    done({});
    return {};
  }
  if (const auto own = file->manifest().version(); accept_ == Accept::newer && update.version <= own) {
    // I13: the election can bring back a database that the previous failover lost. Only the older manifest
    // has its owner and mode.
    if (update.version.epoch < own.epoch)
      TRY(context_.replica.apply_manifest(
          {.version = own, .former = former_entries_of_unlisted_databases(file->manifest(), update)}, epoch));
    // I7: a member that is not ahead can still have the files that this node has lost.
    if (auto lost = fetcher_ ? lost_files_in(update, *context_.replica.store()) : storage::ManifestEntries();
        !lost.empty())
      return fetcher_->apply({own, false, std::move(lost)}, epoch, last.has_files, done);
    done({});
    return {};
  }
  if (update.complete) TRY(storage::add_omitted_entries(update, last.omitted, file->manifest()));
  if (fetcher_ != nullptr) return fetcher_->apply(std::move(update), epoch, last.has_files, done);
  done(context_.replica.apply_manifest(update, epoch));
  return {};
}

void ManifestFeed::push(const FileData& data, ByteView payload, Done refuse) {
  context_.tasks.post(
      queue_, [this, data, bytes = Bytes(payload.begin(), payload.end()), refuse = std::move(refuse)] {
        const Result<void> taken = fetcher_ != nullptr ? fetcher_->received(data, bytes) : Result<void>();
        if (taken.has_error()) loop_.post([refuse, taken] { refuse(taken); });
      });
}

// The queue decides, because a transfer withdraws its file's problem before the file is in place.
void ManifestFeed::retry_files(std::function<void()> if_none_lacks) {
  context_.tasks.post(queue_, [this, if_none_lacks = std::move(if_none_lacks)] {
    if (fetcher_ != nullptr) fetcher_->retry();
    if (!lacks_files()) loop_.post(if_none_lacks);
  });
}

void ManifestFeed::sync(Done done) {
  context_.tasks.post(syncs_, [this, done = std::move(done)] {
    loop_.post([done, synced = context_.replica.sync_manifest()] { done(synced); });
  });
}

}  // namespace sluice::replication
