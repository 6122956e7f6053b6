#include "storage/manifest/manifest_file.h"

#include "base/check.h"
#include "base/log.h"

namespace sluice::storage {
namespace {

/// The file is rewritten when it has doubled and grown by this much more.
constexpr std::uint64_t kManifestSlackBytes = 1u << 20;

}  // namespace

Result<void> ManifestFile::load() {
  MutexLock lock(mutex_);
  const auto content = read_file(fs_, path_, 4 * kMaxManifestBytes);
  if (content.has_error()) return content.error().code == Errc::not_found ? Result<void>() : content.error();
  for (ByteView rest = *content; !rest.empty();) {
    const auto update = decode_manifest_update(rest);
    if (update.has_error()) {
      LOG_WARN("{}: {}; ignoring the rest of the file", path_, update.error().message);
      return {};  // saved_ is 0, so save() rewrites the file
    }
    manifest_.apply(*update);
    if (first_update_bytes_ == 0) first_update_bytes_ = content->size() - rest.size();
  }
  TRY_ASSIGN(file_, fs_.open(path_, {.write = true}));
  size_bytes_ = content->size();
  state_ = State::unsynced;  // the previous process may have crashed
  (void)manifest_.read(saved_);
  return {};
}

void ManifestFile::save() {
  MutexLock lock(mutex_);
  note(write_changes());
}

Result<void> ManifestFile::sync() {
  MutexLock lock(mutex_);
  Result<void> synced = sync_changes();
  note(synced);
  return synced;
}

void ManifestFile::write_ahead(ManifestEntries entries) {
  CHECK(!manifest_.empty());
  MutexLock lock(mutex_);
  Result<void> written = write_changes();
  if (written.has_value())
    written = append(encode_manifest_update({manifest_.version(), false, std::move(entries)}));
  note(written.has_value() ? file_->sync_data() : written);
}

Result<void> ManifestFile::write_changes() {
  if (saved_ == manifest_.end()) return {};  // a rewrite would drop the entries of write_ahead()
  if (size_bytes_ > 2 * first_update_bytes_ + kManifestSlackBytes) saved_ = 0;
  const auto update = manifest_.read(saved_);
  if (!update) return {};
  const Bytes encoded = encode_manifest_update(*update);
  if (update->complete) {
    TRY(write_file_atomically(fs_, path_, encoded));
    TRY_ASSIGN(file_, fs_.open(path_, {.write = true}));
    size_bytes_ = first_update_bytes_ = encoded.size();
    state_ = State::synced;
    return {};
  }
  return append(encoded);
}

Result<void> ManifestFile::append(ByteView encoded) {
  TRY(file_->write_at(size_bytes_, encoded));
  size_bytes_ += encoded.size();
  state_ = State::unsynced;
  return {};
}

Result<void> ManifestFile::sync_changes() {
  TRY(write_changes());
  if (state_ != State::unsynced) return {};
  state_ = State::synced;
  return file_->sync_data();
}

void ManifestFile::note(const Result<void>& outcome) {
  if (!outcome.has_error()) return;
  if (state_ != State::failed) LOG_WARN("cannot save the manifest: {}", outcome.error().message);
  state_ = State::failed;
  saved_ = 0;
}

}  // namespace sluice::storage
