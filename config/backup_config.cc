#include "config/backup_config.h"

#include <algorithm>
#include <filesystem>
#include <regex>
#include <sstream>

#include "backup/store/backup_url.h"
#include "base/clock.h"
#include "config/setters.h"
#include "config/time_phrase.h"

namespace sluice {
namespace {

Message set_backup_urls(Config& c, const std::string& v) {
  c.backup.locations.clear();
  c.backup.urls = v;
  c.backup.first_url = v.substr(0, v.find('\n'));
  std::istringstream lines(v);
  for (std::string url; std::getline(lines, url);) {
    // Versions 0.2 and 0.3 wrote a volume's folder after the endpoint.
    auto location = c.volume ? backup::Location::parse(url) : backup::parse_root_url(url);
    if (location.has_error()) return location.error().message;
    location->is_root = true;
    c.backup.locations.push_back(std::move(*location));
  }
  return std::nullopt;
}

template <std::optional<backup::Location> BackupConfig::* field>
Message set_source_url(Config& c, const std::string& v) {
  auto location = backup::parse_root_url(v);
  if (location.has_error()) return location.error().message;
  c.backup.*field = std::move(*location);
  return std::nullopt;
}

Message set_period(std::int64_t& target, const std::string& v, bool may_be_zero) {
  const auto parsed = parse_duration_ms(v);
  if (!parsed || *parsed < (may_be_zero ? 0 : 1))
    return "'" + v + "' is not a positive duration such as 30s, 12h or 7d";
  target = *parsed;
  return std::nullopt;
}

template <std::int64_t backup::Policy::* field, bool may_be_zero = false>
Message set_policy(Config& c, const std::string& v) {
  return set_period(c.backup.policy.*field, v, may_be_zero);
}

// For restic, "6m" is six months. For Litestream, it is six minutes.
Message set_retention(Config& c, const std::string& v) {
  if (std::regex_match(v, std::regex(R"(\s*[0-9.]+m\s*)")))
    return "'" + v +
           "' could mean minutes or months; write it in hours, seconds or days, such as 0.5h or 180d";
  return set_period(c.backup.policy.retention[backup::Keep::within].emplace(), v, true);
}

template <backup::Keep tier>
Message set_kept_points(Config& c, const std::string& v) {
  const auto count = parse_integer<std::uint16_t>(v);
  if (!count) return "'" + v + "' is not a number such as 12";
  c.backup.policy.retention[tier] = *count;
  return std::nullopt;
}

Message set_compaction_intervals(Config& c, const std::string& v) {
  auto& intervals = c.backup.policy.compaction_intervals_ms;
  std::istringstream parts(v);
  std::string part;
  for (std::int64_t& interval : intervals)
    if (!std::getline(parts, part, ',') || set_period(interval, part, false)) interval = -1;
  if (parts.eof() && intervals.front() > 0 && std::ranges::is_sorted(intervals)) return std::nullopt;
  return "'" + v + "' is not three ascending durations such as 30s,5m,1h";
}

/// A symbolic link must not hide that two directories are the same.
std::string resolved_url(const backup::Location& location) {
  std::error_code error;
  const auto path = location.bucket.empty() ? std::filesystem::weakly_canonical(location.path, error) : "";
  return path.empty() ? location.url() : "file://" + path.string();
}

bool overlap(const std::string& a, const std::string& b) {
  return (a + "/").starts_with(b + "/") || (b + "/").starts_with(a + "/");
}

void check_follower(const Config& config, std::vector<ConfigError>& errors) {
  const std::pair<bool, const char*> conflicts[] = {
      {config.lease.elects(), "--lease"},
      {!config.primary_url.empty(), "--primary-url"},
      {config.candidate == true, "--candidate"},
      {config.backup.restore_from.has_value(), "--restore-from"},
      {config.proxy.enabled(), "--proxy-listen"},
      {config.replica_writes == ReplicaWrites::forward, "--replica-writes"}};
  for (const auto& [is_set, flag] : conflicts)
    if (is_set)
      errors.push_back({0, "backup.follow",
                        fmt::format("a follower only reads, and knows no other node; remove {}", flag)});
}

}  // namespace

const std::vector<ConfigKey>& backup_keys() {
  using backup::Policy;
  static const std::vector<ConfigKey> keys = {
      {"backup.url", "--backup", "URL",
       "back up to s3://BUCKET/PREFIX[?endpoint=URL], gs://BUCKET/PREFIX, abs://ACCOUNT@CONTAINER/PREFIX or "
       "file:///DIRECTORY, and restore from there onto an empty disk; repeatable",
       set_backup_urls, true},
      {"backup.exclude", "--backup-exclude", "PATTERN,…",
       "replicate matching databases, but keep them out of the backup; repeatable",
       [](Config& c, const std::string& v) { return parse_patterns(v, c.backup.policy.excluded); }, true},
      {"backup.restore-from", "--restore-from", "URL",
       "start a new cluster with the data of another one's backup, which is only read",
       set_source_url<&BackupConfig::restore_from>},
      {"backup.restore-timestamp", "--restore-timestamp", "TIME",
       "with --restore-from, start with the data of this time, which needs a zone (default: the latest)",
       [](Config& c, const std::string& v) -> Message {
         const Result<std::int64_t> time_ms = parse_fixed_time(v);
         if (time_ms.has_error()) return time_ms.error().message;
         c.backup.restore_time_ms = *time_ms;
         if (backup::is_in_future(*c.backup.restore_time_ms, system_clock().wall_ms()))
           return v + " is in the future";
         return std::nullopt;
       }},
      {"backup.restore-unencrypted", "--restore-unencrypted", "",
       "read --restore-from without --backup-key-file, to move a plain backup to an encrypted one",
       set_bool<&Config::backup, &BackupConfig::restores_unencrypted>},
      {"backup.follow", "--follow", "URL",
       "be a read-only replica of this backup, without a connection to any node",
       set_source_url<&BackupConfig::follow>},
      {"backup.follow-interval", "--follow-interval", "DURATION",
       "time between two polls of --follow (default 1s)",
       [](Config& c, const std::string& v) { return set_period(c.backup.follow_interval_ms, v, false); }},
      {"backup.key-file", "--backup-key-file", "FILE",
       "encrypt the backups with this file of `sluice backup keygen`; without a copy of it, they cannot be "
       "restored",
       [](Config& c, const std::string& v) -> Message {
         if (v.empty()) return "is empty; name a file of `sluice backup keygen`";
         c.backup.key_file = v;
         return std::nullopt;
       }},
      {"backup.credentials-file", "", "FILE",
       "lines such as AWS_ACCESS_KEY_ID=…, which replace those variables for the bucket, but not for APP",
       set_text<&Config::backup, &BackupConfig::credentials_file>},
      {"backup.interval", "--backup-interval", "DURATION",
       "shortest time between two uploads of a database (default 1s)",
       set_policy<&Policy::upload_interval_ms>},
      {"backup.retention", "--backup-retention", "DURATION",
       "keep a point of every five minutes for this long (default: what the backup has stored, at first 7d; "
       "0: never "
       "delete an object)",
       set_retention},
      {"backup.keep-daily", "", "N", "keep one restore point a day for N days (at first 30)",
       set_kept_points<backup::Keep::daily>},
      {"backup.keep-weekly", "", "N", "keep one restore point a week for N weeks (at first 13)",
       set_kept_points<backup::Keep::weekly>},
      {"backup.keep-monthly", "", "N", "keep one restore point a month for N months (at first 12)",
       set_kept_points<backup::Keep::monthly>},
      {"backup.keep-yearly", "", "N", "keep one restore point a year for N years (at first 0)",
       set_kept_points<backup::Keep::yearly>},
      {"backup.snapshot-interval", "--backup-snapshot-interval", "DURATION",
       "time between full copies of a changing database (default 24h)",
       set_policy<&Policy::snapshot_interval_ms>},
      {"backup.compaction-intervals", "", "D1,D2,D3",
       "intervals of the three compaction levels; the first is the distance between older restore points "
       "(default 30s,5m,1h)",
       set_compaction_intervals},
      {"backup.l0-retention", "", "DURATION",
       "how long every upload stays a restore point after its compaction (default 5m)",
       set_policy<&Policy::level0_retention_ms>},
      {"backup.verify-interval", "", "DURATION",
       "how often the primary test-restores the backup (default 24h; 0: never)",
       set_policy<&Policy::verify_interval_ms, true>},
      {"backup.stop-timeout", "", "DURATION", "wait for the last uploads at shutdown (default 30s)",
       [](Config& c, const std::string& v) { return set_period(c.backup.stop_timeout_ms, v, true); }},
  };
  return keys;
}

void finish_backup(const Config& config, std::vector<ConfigError>& errors) {
  // A cluster must not write to the backup that it was started from.
  std::vector<backup::Location> locations = config.backup.locations;
  if (config.backup.restore_from) locations.push_back(*config.backup.restore_from);
  if (config.backup.follow) check_follower(config, errors);
  if (config.backup.restore_time_ms && !config.backup.restore_from)
    errors.push_back(
        {0, "backup.restore-timestamp",
         "needs --restore-from; to rewind a running cluster, use `sluice restore --all --in-place`"});
  const std::string& key_file = config.backup.key_file;
  for (const std::string& own : {config.data_dir, config.mountpoint})
    if (!key_file.empty() && !own.empty() && overlap(key_file, own))
      errors.push_back(
          {0, "backup.key-file", key_file + " would be lost together with " + own + "; move it elsewhere"});
  for (auto it = locations.begin(); it != locations.end(); ++it) {
    const bool is_source = config.backup.restore_from && it + 1 == locations.end();
    const auto clashes = [it, is_source](const backup::Location& other) {  // one store can have two endpoints
      return overlap(resolved_url(*it), resolved_url(other)) &&
             (is_source || it->option("endpoint") == other.option("endpoint"));
    };
    if (std::any_of(locations.begin(), it, clashes))
      errors.push_back(
          {0, is_source ? "backup.restore-from" : "backup.url",
           it->url() + (is_source ? " overlaps --backup; give this cluster a backup URL of its own"
                                  : " overlaps another backup URL")});
    for (const std::string& own : {config.data_dir, config.mountpoint})
      if (it->bucket.empty() && !own.empty() && overlap(it->path, own))
        errors.push_back({0, "backup.url",
                          it->url() + " overlaps " + own + "; choose a separate directory, on another disk"});
  }
}

}  // namespace sluice
