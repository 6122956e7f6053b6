#include "server/maintenance/scrub.h"

#include <algorithm>
#include <chrono>

#include "base/log.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::server {
namespace {

constexpr std::uint32_t kBatchPages = 16;
constexpr std::int64_t kFirstAfterMs = 10 * 60 * 1000;  // or the interval, if that is less

}  // namespace

void Scrubber::start(storage::Store& store, const ScrubOptions& options, Damaged damaged,
                     DamagedFile damaged_file) {
  if (options.interval_ms <= 0) return;
  store_ = &store;
  options_ = options;
  damaged_ = std::move(damaged);
  damaged_file_ = std::move(damaged_file);
  scheduler_.schedule("",
                      deadline_in(std::chrono::milliseconds(std::min(options.interval_ms, kFirstAfterMs))));
}

std::map<std::string, ScrubStatus> Scrubber::status() const {
  MutexLock lock(mutex_);
  return status_;
}

bool Scrubber::is_damaged(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto found = status_.find(name);
  return found != status_.end() && found->second.bad_pages != 0;
}

bool Scrubber::record(const std::string& name, const VerifyReport& report) {
  MutexLock lock(mutex_);
  ScrubStatus& status = status_[name];
  status.ended_ms = system_clock().wall_ms();
  status.pages = report.pages;
  const bool was_intact = std::exchange(status.bad_pages, report.bad_count) == 0;
  if (was_intact) status.bad_total += report.bad_count;
  return was_intact;
}

void Scrubber::run() {
  for (const auto& database : store_->list()) {
    if (stopping()) return;
    if (!database->deleted()) scrub(*database);
  }
  std::vector<std::string> files;
  store_->manifest().for_each([&files](const std::string& path, const storage::ManifestEntry& entry) {
    if (entry.is_file()) files.push_back(path);
  });
  for (const std::string& path : files) {
    if (stopping()) return;
    scrub_file(path);
  }
  scheduler_.schedule("", deadline_in(std::chrono::milliseconds(options_.interval_ms)));
}

bool Scrubber::pace(std::uint64_t bytes) {
  if (options_.bytes_per_second == 0) return !stopping();
  return scheduler_.sleep_until(
      deadline_in(std::chrono::nanoseconds(bytes * 1'000'000'000 / options_.bytes_per_second)));
}

void Scrubber::scrub_file(const std::string& path) {
  const storage::ManifestEntry entry = store_->manifest().find(path);
  if (entry.content == nullptr) return;
  const Result<storage::Digest> read = storage::hash_content(
      *entry.content, entry.file.size,
      [this](std::size_t bytes) { return pace(bytes) ? Result<void>() : make_error(Errc::cancelled, ""); });
  if (read.has_value() ? *read == entry.file.digest : read.error().code == Errc::cancelled) return;
  if (store_->manifest().find(path) != entry) return;  // it has a new version
  store_->files().report(
      path, {"the scrub found it damaged: " +
             (read.has_value() ? "its content does not match its digest" : read.error().message)});
  if (damaged_file_) damaged_file_(path);
}

void Scrubber::scrub(storage::Database& database) {
  const std::string& name = database.name();
  // Used only to prefetch. The pages are read again under the commit lock for comparison.
  const auto file = store_->fs().open(store_->backing_path(name), {});
  Bytes ahead;
  VerifyOptions options;
  options.cancelled = [this] { return stopping(); };
  options.batch_pages = kBatchPages;
  options.before_batch = [&](Pgno first, std::uint32_t page_size) {
    const std::uint64_t bytes = std::uint64_t{kBatchPages} * page_size;
    if (!pace(bytes) || file.has_error()) return;
    ahead.resize(bytes);
    const auto read = (*file)->read_at(std::uint64_t{first.value() - 1} * page_size, ahead);
    if (read.has_error()) LOG_ERROR("{}: scrub: {}", name, read.error().to_string());
  };
  const auto report = verify_database(database, options);
  if (report.has_error()) {
    if (report.error().code != Errc::cancelled) LOG_WARN("{}: scrub: {}", name, report.error().to_string());
    return;
  }
  record(name, *report);
  if (report->bad_count == 0 && report->sum_matches) return;
  LOG_ERROR("{}: the scrub found {} of {} pages that do not match their checksums (the first is page {}){}",
            name, report->bad_count, report->pages,
            report->bad_pages.empty() ? 0 : report->bad_pages.front().value(),
            report->sum_matches ? "" : ", and checksums that do not add up to the position");
  damaged_(name, *report);
}

}  // namespace sluice::server
