#include "backup/upload/heartbeat_writer.h"

#include <algorithm>

#include "backup/archive/archive.h"
#include "base/confined.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::backup {

Result<bool> HeartbeatWriter::begin(const std::vector<std::string>& databases) {
  TRY_ASSIGN(const Inventory previous, read_inventory(remote_));
  {
    MutexLock writing(write_mutex_);
    inherited_ = previous;
    inherited_.try_emplace("", kNotUploaded);
    for (const std::string& name : databases)
      if (!local_.unreplicated().differs_from_log(name)) inherited_.try_emplace(name, kNotUploaded);
    std::erase_if(inherited_, [this](const auto& entry) { return !is_still_held(entry.first); });
    MutexLock lock(mutex_);
    stored_ = previous;
  }
  // A store that has data may belong to another cluster or to Litestream, which only the uploaders find out.
  if (!previous.empty())
    return std::ranges::any_of(previous, [](const auto& entry) { return entry.second != kNotUploaded; });
  TRY_ASSIGN(const auto directories, remote_.list_directories(""));
  if (!std::ranges::all_of(directories, is_reserved_directory)) return true;
  // A store that is full, or that lets no object be replaced, must still get the uploads that it accepts.
  const Result<void> written = write(0, When::if_inventory_changed);
  return written.has_error() && is_outage(written.error()) ? Result<bool>(written.error()) : false;
}

/// True if this node has the data of `name`, withholds it, or is still restoring it.
bool HeartbeatWriter::is_still_held(const std::string& name) const {
  if (name.empty()) return local_.manifest().file_count() != 0;
  if (policy_.excluded.matches(name) || local_.manifest().find(name).is_file()) return false;
  if (local_.is_damaged(name)) return true;
  const auto st = local_.stat(name);
  return st && (S_ISSOCK(st->st_mode) || (S_ISREG(st->st_mode) && st->st_size != 0));
}

bool HeartbeatWriter::needs_update(const std::string& name, std::optional<std::uint64_t> end) const {
  MutexLock lock(mutex_);
  const auto stored = stored_.find(name);
  if (stored == stored_.end()) return end.has_value();
  return !end || stored->second == kNotUploaded || *end < stored->second;
}

bool HeartbeatWriter::lists(const std::string& name) const {
  MutexLock lock(mutex_);
  return stored_.contains(name);
}

std::uint64_t HeartbeatWriter::stored_end(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto stored = stored_.find(name);
  return stored != stored_.end() ? stored->second : 0;
}

void HeartbeatWriter::set_barrier(const BarrierToken& token) {
  const MutexLock writing(write_mutex_);
  if (token.watermark > barrier_.watermark) barrier_ = token;
}

Result<void> HeartbeatWriter::write(std::int64_t lag_ms, When when) {
  MutexLock writing(write_mutex_);
  Ends ends = ends_();
  // What an earlier primary has uploaded stays recorded.
  std::erase_if(ends, [this](const auto& entry) NO_THREAD_SAFETY_ANALYSIS {
    return entry.second == kNotUploaded && (inherited_.contains(entry.first) || !is_still_held(entry.first));
  });
  std::erase_if(inherited_,
                [&](const auto& entry) { return ends.contains(entry.first) || !is_still_held(entry.first); });
  Heartbeat heartbeat{local_.clock().wall_ms(), policy_.heartbeat_interval_ms(), lag_ms, inherited_,
                      barrier_};
  for (const auto& [name, end] : ends)
    if (end) heartbeat.inventory[name] = *end;
  if (MutexLock lock(mutex_);
      when == When::if_inventory_changed && heartbeat.inventory == stored_ && written_at_)
    return {};
  const Result<void> written = write_heartbeat(remote_, heartbeat);
  MutexLock lock(mutex_);
  error_ = written.has_error() ? written.error().message : "";
  TRY(written);
  stored_ = std::move(heartbeat.inventory);
  written_at_ = local_.clock().now();
  return {};
}

std::string HeartbeatWriter::write_doubt() const {
  constexpr auto kTimeForOneWrite = std::chrono::seconds(30);
  MutexLock lock(mutex_);
  if (!error_.empty()) return error_;
  if (!written_at_) return "the store has taken no test write since this node became the primary";
  const auto age = std::chrono::duration_cast<std::chrono::seconds>(local_.clock().now() - *written_at_);
  if (age < std::chrono::milliseconds(policy_.heartbeat_interval_ms()) + kTimeForOneWrite) return {};
  return fmt::format("the store has taken no test write for {} s", age.count());
}

}  // namespace sluice::backup
