// The recorded stops of the application, by `sluice app stop` or for an undo.
#include <signal.h>

#include "process/service_user.h"
#include "process/services.h"
#include "server/node/node_impl.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::server {

// The manifest carries it, so a node learns it together with the data, before it can lead (decision 0053).
std::optional<ApplicationStatus::State> NodeImpl::cluster_stop() const {
  using enum ApplicationStatus::State;
  const auto attributes = storage::decode_attributes(store_->manifest().find("").attributes);
  if (config_.backup.follow || !attributes || !attributes->contains(storage::kApplicationAttribute))
    return std::nullopt;
  return attributes->at(storage::kApplicationAttribute).starts_with(to_string(restoring)) ? restoring
                                                                                          : stopped;
}

// A primary without an application still decides for those of its replicas.
Result<void> NodeImpl::check_controls_application() const {
  if (config_.has_runner() || (roles_->primary() != nullptr && !status().replicas.empty())) return {};
  return make_error(Errc::unsupported, "this node does not run the application; stop and start it yourself");
}

/// Empty, "stopped", "restoring", or "restoring stopped" if an operator's stop outlasts the restore.
std::string NodeImpl::recorded_stop() const {
  const auto attributes = storage::decode_attributes(store_->manifest().find("").attributes);
  if (attributes && cluster_stop()) return attributes->at(storage::kApplicationAttribute);
  return std::string(
      as_text(value_or(read_file(store_->fs(), stop_marker(), 100), {}, "there is usually none")));
}

Result<void> NodeImpl::record_stop(const std::string& reasons) {
  const std::shared_ptr<PrimaryRole> primary = roles_->primary();
  if (primary == nullptr && !config_.backup.follow) return {};
  if (primary != nullptr) {
    const Result<void> recorded =
        primary->capture().commit_root_attribute(storage::kApplicationAttribute, reasons);
    if (recorded.has_value() || recorded.error().code != Errc::unsupported) return recorded;
  }
  return write_file_atomically(store_->fs(), stop_marker(), as_bytes(reasons));
}

Result<void> NodeImpl::stop_application_manually(StopPurpose purpose) {
  using enum ApplicationStatus::State;
  TRY(check_controls_application());
  const std::string recorded = recorded_stop();
  const bool is_restoring = purpose == StopPurpose::restore || recorded.starts_with("restoring");
  const bool is_stopped = purpose == StopPurpose::command || recorded.ends_with("stopped");
  if (purpose == StopPurpose::restore && recorded.empty())
    was_stopped_by_systemd_ = !config_.services.empty() && application_->status().state == stopped;
  if (purpose == StopPurpose::restore && !recorded.starts_with("restoring")) TRY(undo_->note_stop());
  const Result<void> has_stopped = application_->stop_manually(is_restoring ? restoring : stopped);
  if (purpose != StopPurpose::restart)
    TRY(record_stop(!is_restoring ? "stopped" : is_stopped ? "restoring stopped" : "restoring"));
  return has_stopped;
}

Undo::Hooks NodeImpl::undo_hooks() {
  const auto end_stop_for_restore = [this]() -> Result<void> {
    if (recorded_stop().starts_with("restoring")) TRY(end_stop(StopPurpose::restore));
    return {};
  };
  return {[this] { return is_primary(); },
          [this] { return roles_->is_leading() ? roles_->primary() : nullptr; }, end_stop_for_restore};
}

Result<bool> NodeImpl::start_application_manually(StopPurpose ended) {
  TRY(check_controls_application());
  if (const std::string problem = undo_->problem(); !problem.empty()) return make_error(Errc::busy, problem);
  return end_stop(ended);
}

Result<bool> NodeImpl::end_stop(StopPurpose ended) {
  if (ended == StopPurpose::restore && recorded_stop().ends_with("stopped")) {
    TRY(application_->stop_manually(ApplicationStatus::State::stopped));
    TRY(record_stop("stopped"));
    return false;
  }
  TRY(unlink_if_exists(store_->fs(), stop_marker()));
  const std::shared_ptr<PrimaryRole> primary = roles_->primary();
  const Result<void> recorded =
      primary != nullptr && cluster_stop()
          ? primary->capture().commit_root_attribute(storage::kApplicationAttribute, std::nullopt)
          : Result<void>();
  const bool stays_stopped = was_stopped_by_systemd_.exchange(false) && ended == StopPurpose::restore;
  if (stays_stopped) skip_next_start(config_.services.front());
  application_->start_manually();
  TRY(recorded);
  TRY(store_->fs().sync_directory(store_->data_dir()));
  return !stays_stopped;
}

Result<std::string> NodeImpl::application_user() const {
  if (config_.services.empty()) return std::string();
  TRY_ASSIGN(const Unit service, real_systemd()->show(config_.services.front()));
  const std::optional<Owner> user = service_user(service);
  return user ? fmt::format("{}:{}", user->uid, user->gid) : std::string();
}

}  // namespace sluice::server
