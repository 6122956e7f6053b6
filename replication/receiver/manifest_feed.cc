#include "replication/receiver/manifest_feed.h"

#include "storage/manifest/manifest_file.h"

namespace sluice::replication {

storage::ManifestSummary ManifestFeed::summary() const {
  const storage::Store* const store = context_.replica.store();
  return store != nullptr ? storage::summarize(store->manifest()) : storage::ManifestSummary();
}

bool ManifestFeed::lacks_files() const {
  const storage::Store* const store = context_.replica.store();
  return store != nullptr && store->files().lacks_files();
}

void ManifestFeed::set_upstream(PeerPtr upstream) {
  context_.tasks.post(queue_, [this, peer = std::move(upstream)] {
    const bool can_fetch = peer != nullptr && context_.replica.store() != nullptr;
    fetcher_ = can_fetch ? std::make_unique<FileFetcher>(context_.replica, peer) : nullptr;
  });
}

void ManifestFeed::push(Bytes encoded, const ManifestPart& last, Epoch epoch, Done done) {
  context_.tasks.post(queue_, [this, encoded = std::move(encoded), last, epoch, done = std::move(done)] {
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
    // I13: the election can choose a database that the primary of this node's manifest has never had.
    if (update.version.epoch < own.epoch)
      TRY(context_.replica.apply_manifest({.version = own, .former = file->manifest().missing_former(update)},
                                          epoch));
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

void ManifestFeed::retry_files() {
  const storage::Store* const store = context_.replica.store();
  if (store == nullptr || store->files().problems().empty()) return;
  context_.tasks.post(queue_, [this] {
    if (fetcher_ != nullptr) fetcher_->retry();
  });
}

void ManifestFeed::sync(Done done) {
  context_.tasks.post(syncs_, [this, done = std::move(done)] {
    loop_.post([done, synced = context_.replica.sync_manifest()] { done(synced); });
  });
}

}  // namespace sluice::replication
