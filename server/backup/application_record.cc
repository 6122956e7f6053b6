#include "server/backup/application_record.h"

#include "base/log.h"
#include "process/settings_files.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::server {

std::string ApplicationRecord::version() const {
  return storage::find_attribute(store_.manifest().find("").attributes, storage::kVersionAttribute);
}

Result<void> ApplicationRecord::set_version(backup::VersionRecord record,
                                            const std::function<bool()>& has_left) {
  MutexLock lock(version_mutex_);
  const backup::ApplicationVersion former = backup::decode_version(version()).version;
  if (record.version == former) return {};
  const std::shared_ptr<fuse::Capture> capture = capture_();
  if (capture == nullptr) return make_error(Errc::unavailable, "this node is changing its role");
  if (const std::string update = backup::describe_update(former, record.version);
      record.precedes_start && !update.empty()) {
    LOG_INFO("an update of {}", update);
    capture->publish_files(storage::OpenFileRule::all);
    ignore_error(capture->capture_all(), "a database that fails reports that itself");
    for (const auto& destination : backup_.destinations()) destination->points().hold_point();
  }
  record.precedes_start = record.precedes_start && !has_left();
  return capture->set_root_attribute(storage::kVersionAttribute, backup::encode_version(record));
}

void ApplicationRecord::look() {
  if (config_.settings.empty()) return;
  // The repetition replaces a copy that has vanished from the store.
  const bool repeats = monotonic_now() >= repeat_at_;
  const bool is_saved = save_settings(repeats ? Upload::always : Upload::if_changed).has_value();
  if (repeats && is_saved) repeat_at_ = deadline_in(std::chrono::hours(1));
  scheduler_.schedule("", deadline_in(std::chrono::seconds(is_saved ? 2 : 10)));
}

Result<void> ApplicationRecord::save_settings(Upload upload) {
  if (config_.settings.empty()) return {};
  MutexLock saving(settings_mutex_);
  const Result<void> saved = upload_settings(upload);
  MutexLock lock(mutex_);
  problem_.reset();
  if (saved.has_error())
    problem_ = {ProblemKind::file, Severity::error,
                "the application's settings are not backed up: " + saved.error().message,
                "fix the cause; the node keeps trying"};
  return saved;
}

Result<void> ApplicationRecord::upload_settings(Upload upload) {
  const NodeBackup::Destinations destinations = backup_.destinations();
  if (destinations.empty()) return {};
  TRY_ASSIGN(const backup::Settings settings, read_local_settings(config_.settings));
  for (const std::string& root : config_.settings)
    if (!settings.files.contains(root) || S_ISLNK(settings.files.at(root).mode))
      return make_error(Errc::not_found, root + " is missing, or is a symbolic link");
  const std::string encoded = backup::encode_settings(settings);
  const std::string present =
      storage::find_attribute(store_.manifest().find("").attributes, storage::kSettingsAttribute);
  // A retry must not add another object.
  reference_ = backup::settings_reference(encoded, reference_);
  const std::string& reference =
      backup::settings_reference(encoded, present) == present ? present : reference_;
  if (reference == present && upload == Upload::if_changed) return {};
  for (const auto& destination : destinations)
    TRY(destination->store_settings(backup::settings_key(reference), as_bytes(encoded)));
  const std::shared_ptr<fuse::Capture> capture = capture_();
  return reference == present || capture == nullptr
             ? Result<void>()
             : capture->set_root_attribute(storage::kSettingsAttribute, reference);
}

std::optional<Problem> ApplicationRecord::problem() const {
  MutexLock lock(mutex_);
  return problem_;
}

}  // namespace sluice::server
