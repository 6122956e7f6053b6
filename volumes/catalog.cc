#include "volumes/catalog.h"

#include <thread>

#include "backup/archive/history.h"
#include "backup/archive/named_points.h"
#include "backup/store/backup_url.h"
#include "backup/store/store_errors.h"
#include "base/timestamp.h"
#include "cluster/election/cluster_record.h"
#include "config/time_phrase.h"
#include "server/roles/volume_files.h"

namespace sluice::volumes {
namespace {

constexpr int kCatalogAttempts = 3;
constexpr auto kLeaseRequestLimit = std::chrono::seconds(10);
const std::string kRecordDirectory = ".volumes";

}  // namespace

Result<VolumeCatalog> VolumeCatalog::open(const VolumeHost& host) {
  TRY_ASSIGN(const Config shared, host.shared_config());
  VolumeCatalog catalog(host, shared);
  TRY_ASSIGN(catalog.root_, backup::open_store(shared.backup.locations.front(), kCatalogAttempts));
  TRY_ASSIGN(catalog.records_, catalog.open_with_keys(kRecordDirectory));
  return catalog;
}

Result<std::unique_ptr<backup::ObjectStore>> VolumeCatalog::open_with_keys(
    const std::string& directory) const {
  backup::Location location = shared_.backup.locations.front();
  location.path += (location.path.empty() ? "" : "/") + directory;
  TRY_ASSIGN(const backup::Keys keys, backup::read_key_file(shared_.backup.key_file));
  return backup::open_store(location, kCatalogAttempts, keys);
}

// Machines share volumes by their names, so two that only happen to have the same URL must not both start.
Result<void> VolumeCatalog::join() const {
  const std::string kProof = "joined/proof";
  TRY_ASSIGN(const auto names, root_->list_directories(""));
  if (!names.empty() && std::ranges::count(names, kRecordDirectory) == 0)
    return make_error(Errc::invalid_argument,
                      root_->url() + " has other data; choose a new folder in the bucket");
  const auto proof = records_->get(kProof);
  if (proof.has_error() && !backup::is_object_damage(proof.error()) && !backup::is_missing_key(proof.error()))
    return proof.error();
  if (proof.has_error() && proof.error().code != Errc::not_found)
    return make_error(
        Errc::invalid_argument,
        root_->url() +
            " has the volumes of another machine. To share them, pass a copy of its /etc/sluice/volumes.key "
            "with --backup-key-file; otherwise choose a new folder in the bucket");
  TRY_ASSIGN(Config trial, host_.node_config("any", 1));
  trial.lease.key = shared_.backup.locations.front().path + "/" + kRecordDirectory + "/.trial";
  TRY_ASSIGN(const auto leaser, make_leaser(trial, [] { return std::make_shared<Secrets>(); }));
  Result<void> checked = leaser->check(deadline_in(kLeaseRequestLimit));
  if (checked.has_error() && checked.error().code == Errc::unsupported && trial.keeps_lease())
    return make_error(Errc::unsupported,
                      "this store has no conditional writes; add &conditional-writes=false to its URL");
  TRY(checked);
  TRY(records_->prepare_for_writing());
  return proof.has_value() ? Result<void>()
                           : records_->put(kProof, as_bytes("volumes"), 0, backup::IfExists::fail);
}

Result<unsigned> VolumeCatalog::current_generation(const std::string& name) const {
  TRY_ASSIGN(const auto objects, records_->list(name + "/", ""));
  unsigned generation = 1;
  while (std::ranges::count(objects, fmt::format("{}/{}.removed", name, generation),
                            &backup::ObjectInfo::key) != 0)
    ++generation;
  return generation;
}

/// The lease alone does not count.
Result<bool> VolumeCatalog::has_data(const std::string& directory) const {
  TRY_ASSIGN(const auto names, root_->list_directories(directory + "/"));
  return std::ranges::any_of(names,
                             [](const auto& name) { return name + "/" != backup::kInternalDirectory; });
}

Result<Settings> VolumeCatalog::choose_source(const std::string& name, unsigned generation, std::string from,
                                              const std::string& at) const {
  if (from.empty() && at.empty()) return Settings();
  const std::string own = fmt::format("{}/{}", name, generation);
  const std::string wanted = from + "\n" + at;
  TRY_ASSIGN(const bool has_begun, has_data(own));
  if (has_begun) {
    const auto recorded = records_->get(own + ".source");
    if (recorded.has_error() && recorded.error().code != Errc::not_found) return recorded.error();
    if (recorded.has_value() && as_text(*recorded) == wanted) return Settings();
    return make_error(Errc::exists,
                      "it has data already, so the options `from` and `at` cannot apply; remove the volume "
                      "first, or use another name");
  }
  if (from.empty()) from = name;
  if (from.find('/') == std::string::npos) {
    TRY_ASSIGN(unsigned last_used, current_generation(from));
    for (; last_used > 1; --last_used) {
      TRY_ASSIGN(const bool is_used, has_data(fmt::format("{}/{}", from, last_used)));
      if (is_used) break;
    }
    from = fmt::format("{}/{}", from, last_used);
  }
  const Result<std::int64_t> at_ms = parse_fixed_time(at);
  std::string time = at_ms.has_value() ? format_utc(*at_ms) : "";
  if (!at.empty()) {
    TRY_ASSIGN(const auto original, open_with_keys(from));
    TRY_ASSIGN(const backup::History history, backup::read_history(*original));
    if (const backup::RestorePoint* const point = history.find(at)) time = format_utc(point->time_ms);
    TRY_ASSIGN(const backup::RestorePoint* const then,
               time.empty() ? nullptr
                            : history.find(parse_timestamp_ms(time).value_or(0), system_clock().wall_ms()));
    if (!time.empty() && !history.points.empty() && !history.follows_older_backup && then == nullptr)
      return make_error(Errc::not_found,
                        fmt::format("the history of that volume begins at {}; correct the option `at`",
                                    format_utc(history.points.front().time_ms)));
  }
  const bool is_point = !at.empty() && time.empty();  // version 0.2 has copied it, or there is none
  const std::string source = is_point ? from + "/" + backup::named_point_directory(at) : from;
  TRY_ASSIGN(const bool exists, has_data(source));
  if (!exists)
    return make_error(Errc::not_found, fmt::format("the bucket has no {}volume {}; correct the option `{}`",
                                                   is_point ? "point " + at + " of the " : "",
                                                   from.substr(0, from.find('/')), is_point ? "at" : "from"));
  TRY(records_->put(own + ".source", as_bytes(wanted), 0, backup::IfExists::replace));
  Settings settings{{"backup.restore-from", backup::url_below(shared_.backup.first_url, source)}};
  if (!time.empty()) settings["backup.restore-timestamp"] = time;
  return settings;
}

/// Its leases are never permanent, so that an interrupted take-over does not block the volume.
Result<std::unique_ptr<cluster::Leaser>> VolumeCatalog::leaser_of(const std::string& name,
                                                                  unsigned generation) const {
  TRY_ASSIGN(Config config, host_.node_config(name, generation));
  config.volume = false;
  return make_leaser(config, [] { return std::make_shared<Secrets>(); });
}

// The file is outside the data directory if the service has evicted this machine's copy.
bool VolumeCatalog::is_this_machine(const std::string& name, const std::string& holder_url) const {
  return std::ranges::any_of(
      std::array{host_.data_dir_of(name), host_.directory_of(name)}, [&](const auto& directory) {
        const auto own = read_file(real_file_system(), directory + server::VolumeFiles::kHolder, 4096);
        return own.has_value() && as_text(*own) == holder_url;
      });
}

Result<std::string> VolumeCatalog::last_other_holder(const std::string& name, unsigned generation) const {
  TRY_ASSIGN(const std::string present, other_holder(name, generation, Expiry::ignored));
  if (!present.empty()) return present;
  TRY_ASSIGN(const auto leaser, leaser_of(name, generation));
  TRY_ASSIGN(const cluster::ClusterRecord stored, leaser->read_record(deadline_in(kLeaseRequestLimit)));
  TRY_ASSIGN(const cluster::Record record, cluster::parse_record(stored.text));
  if (record.members.empty() || is_this_machine(name, record.members.front().url)) return "";
  return record.members.front().hostname;
}

Result<std::string> VolumeCatalog::other_holder(const std::string& name, unsigned generation,
                                                Expiry expiry) const {
  TRY_ASSIGN(const auto leaser, leaser_of(name, generation));
  TRY_ASSIGN(auto holder, leaser->primary(deadline_in(kLeaseRequestLimit)));
  if (!holder || is_this_machine(name, holder->url)) return "";
  TRY_ASSIGN(const Config config, host_.node_config(name, generation));
  if (expiry == Expiry::awaited && !config.keeps_lease()) {
    TRY_ASSIGN(holder,
               leaser->await_change(holder, deadline_in(config.lease.ttl() + std::chrono::seconds(2))));
  }
  return holder ? holder->hostname : "";
}

// Also for a generation without data, because a machine may still be making its first upload.
Result<void> VolumeCatalog::mark_removed(const std::string& name, unsigned generation) const {
  const std::string time = format_utc(system_clock().wall_ms());
  return records_->put(fmt::format("{}/{}.removed", name, generation), as_bytes(time), 0,
                       backup::IfExists::replace);
}

Result<void> VolumeCatalog::await_handing_back(const std::string& name, unsigned generation,
                                               FunctionRef<void(std::uint64_t)> report) const {
  constexpr int kRoundsPerReport = 5;  // a listing can take many requests
  TRY_ASSIGN(const auto leaser, leaser_of(name, generation));
  for (int round = 0;; ++round, std::this_thread::sleep_for(std::chrono::seconds(1))) {
    TRY_ASSIGN(const auto holder, leaser->primary(deadline_in(kLeaseRequestLimit)));
    TRY_ASSIGN(const cluster::ClusterRecord stored, leaser->read_record(deadline_in(kLeaseRequestLimit)));
    TRY_ASSIGN(const cluster::Record record, cluster::parse_record(stored.text));
    if (!holder || record.primary == NodeId(0)) return {};
    if (round % kRoundsPerReport != 0) continue;
    TRY_ASSIGN(const auto objects, root_->list(fmt::format("{}/{}/", name, generation), ""));
    std::uint64_t bytes = 0;
    for (const backup::ObjectInfo& object : objects) bytes += object.size;
    report(bytes);
  }
}

// The record makes it look as if another machine had begun an epoch, which fences the former holder (I22).
Result<void> VolumeCatalog::take_over(const std::string& name, unsigned generation) const {
  const auto limit = [] { return deadline_in(kLeaseRequestLimit); };
  TRY_ASSIGN(const auto leaser, leaser_of(name, generation));
  TRY_ASSIGN(const auto holder, leaser->primary(limit()));
  if (!holder) return {};
  TRY_ASSIGN(const auto lease,
             leaser->take_over({"`sluice volumes take-over` on " + machine_hostname(), "take-over", Epoch()},
                               holder->epoch, holder->epoch, limit()));
  const MonotonicTime taken_at = monotonic_now();
  TRY_ASSIGN(const cluster::ClusterRecord stored, leaser->read_record(limit()));
  TRY_ASSIGN(cluster::Record record, cluster::parse_record(stored.text));
  record.epoch = record.last_begun = lease->epoch();
  for (cluster::Member& member : record.members) member.url = "taken-over";
  TRY(leaser->write_record({cluster::encode_record(record), stored.version}, limit()));
  std::this_thread::sleep_until(taken_at + 3 * lease->renew_interval());  // see Lease::confirmed_until()
  return lease->release(limit());
}

}  // namespace sluice::volumes
