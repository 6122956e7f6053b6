#include "replication/receiver/manifest_feed.h"

#include "storage/manifest/manifest_file.h"

namespace sluice::replication {

void ManifestFeed::push(Bytes encoded, Epoch epoch, Done done) {
  context_.tasks.post(queue_, [this, encoded = std::move(encoded), epoch, done = std::move(done)] {
    loop_.post([done, applied = apply(encoded, epoch)] { done(applied); });
  });
}

Result<void> ManifestFeed::apply(ByteView encoded, Epoch epoch) {
  TRY_ASSIGN(const storage::ManifestUpdate update, storage::decode_manifest_update(encoded));
  storage::ManifestFile* const file = context_.replica.manifest_file();
  if (file == nullptr) return {};
  if (!update.complete && file->manifest().empty())
    return make_error(Errc::corrupt, "the first manifest update is not complete");
  if (accept_ == Accept::newer && update.version <= file->manifest().version()) return {};
  return context_.replica.apply_manifest(update, epoch);
}

void ManifestFeed::sync(Done done) {
  context_.tasks.post(syncs_, [this, done = std::move(done)] {
    loop_.post([done, synced = context_.replica.sync_manifest()] { done(synced); });
  });
}

}  // namespace sluice::replication
