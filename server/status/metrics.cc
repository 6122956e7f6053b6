// Prometheus metrics, computed from a NodeStatus at each scrape.
#include <dirent.h>
#include <prometheus/metric_family.h>
#include <prometheus/text_serializer.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <limits>

#include "base/fd.h"
#include "base/utf8.h"
#include "server/status/status.h"

namespace sluice::server {
namespace {

using prometheus::ClientMetric;
using prometheus::MetricFamily;
using prometheus::MetricType;
using Labels = std::vector<ClientMetric::Label>;

// Replacement characters could give two databases the same label, which makes the scrape invalid.
std::string database_label(const std::string& name) {
  return is_utf8(name) ? name : printable(name);
}

class Families {
 public:
  /// `value` is any number, or a bool.
  void gauge(const std::string& name, const std::string& help, Labels labels, auto value) {
    add(name, help, MetricType::Gauge, std::move(labels)).gauge.value = static_cast<double>(value);
  }
  void counter(const std::string& name, const std::string& help, Labels labels, auto value) {
    add(name, help, MetricType::Counter, std::move(labels)).counter.value = static_cast<double>(value);
  }
  void histogram(const std::string& name, const std::string& help, const LatencyCounts& counts) {
    ClientMetric::Histogram& histogram = add(name, help, MetricType::Histogram, {}).histogram;
    for (std::size_t i = 0; i < counts.buckets.size(); ++i) {
      const bool is_last = i == LatencyCounts::kBounds_us.size();
      histogram.sample_count += counts.buckets[i];
      histogram.bucket.push_back(
          {histogram.sample_count, is_last ? std::numeric_limits<double>::infinity()
                                           : static_cast<double>(LatencyCounts::kBounds_us[i]) / 1e6});
    }
    histogram.sample_sum = std::chrono::duration<double>(counts.sum).count();
  }
  std::string text() const { return prometheus::TextSerializer().Serialize(families_); }

 private:
  ClientMetric& add(const std::string& name, const std::string& help, MetricType type, Labels labels) {
    auto family = std::ranges::find(families_, name, &MetricFamily::name);
    if (family == families_.end()) family = families_.insert(family, MetricFamily{name, help, type, {}});
    ClientMetric& metric = family->metric.emplace_back();
    metric.label = std::move(labels);
    return metric;
  }
  std::vector<MetricFamily> families_;
};

double resident_bytes() {
  std::FILE* file = std::fopen("/proc/self/statm", "re");
  if (file == nullptr) return 0;
  unsigned long size = 0;
  unsigned long resident = 0;
  const int fields = std::fscanf(file, "%lu %lu", &size, &resident);
  std::fclose(file);
  return fields == 2 ? static_cast<double>(resident) * static_cast<double>(::sysconf(_SC_PAGESIZE)) : 0;
}

double open_descriptors() {
  const DirPtr dir(::opendir("/proc/self/fd"));
  if (dir == nullptr) return 0;
  int count = -3;  // exclude ".", ".." and the descriptor of `dir`
  while (::readdir(dir.get()) != nullptr) ++count;
  return count;
}

double to_seconds(std::int64_t ms) {
  return static_cast<double>(ms) / 1000;
}

void add_resync(Families& m, const Labels& labels, const replication::ResyncProgress& p) {
  m.gauge("sluice_resync_pages", "Pages transferred by the current resynchronisation.", labels, p.pages);
  m.gauge("sluice_resync_expected_pages", "Estimated total pages of the current resynchronisation.", labels,
          p.expected);
  m.gauge("sluice_resync_bytes", "Page bytes transferred by the current resynchronisation.", labels, p.bytes);
}

void add_database(Families& m, const DatabaseStatus& d) {
  const Labels db = {{"db", database_label(d.name)}};
  m.counter("sluice_db_txid", "Current TXID of the database.", db, d.pos.txid.value());
  if (d.applied) {
    m.gauge("sluice_db_applied_txid", "TXID that readers on this replica see.", db, d.applied->txid.value());
  }
  m.gauge("sluice_db_durable_txid", "TXID up to which the change log is on disk.", db, d.durable.value());
  m.gauge("sluice_db_stopped", "1 if the database has failed and needs a node restart; see the log.", db,
          !d.fault.empty());
  m.gauge("sluice_db_not_replicated", "1 while the database has content that replicas do not receive.", db,
          !d.not_replicated.empty());
  m.gauge("sluice_db_waiting", "1 while capture or apply is waiting for free disk space.", db,
          !d.waiting.empty());
  m.gauge("sluice_db_orphans", "Processes of an earlier mount that were fenced off.", db, d.orphans.size());
  if (d.resync.phase != replication::ResyncProgress::Phase::none) add_resync(m, db, d.resync);
  if (d.scrub) {
    m.gauge("sluice_scrub_timestamp_seconds", "When the last check of the database's pages ended.", db,
            to_seconds(d.scrub->ended_ms));
    m.gauge("sluice_scrub_bad_pages", "Pages that the last check found damaged.", db, d.scrub->bad_pages);
    m.counter("sluice_scrub_bad_pages_total", "Pages found damaged since the node started.", db,
              d.scrub->bad_total);
  }
  m.gauge("sluice_db_pages", "Size of the database in pages.", db, d.pages);
  m.gauge("sluice_db_bytes", "Size of the database in bytes.", db, d.bytes());
  m.gauge("sluice_db_log_bytes", "Size of the change log in bytes.", db, d.log_bytes);
  m.gauge("sluice_db_log_first_txid", "Smallest TXID that the change log still has.", db,
          d.log_first.value());
  m.gauge("sluice_db_timestamp_seconds", "Time of the last change set.", db, to_seconds(d.timestamp_ms));
}

void add_replica(Families& m, const replication::ReplicaStatus& r, const NodeStatus& s) {
  const std::string id = to_hex(r.node_id.value());
  m.counter("sluice_replica_sent_bytes_total", "Bytes sent to the replica since it connected.",
            {{"replica", id}, {"hostname", clean_utf8(r.hostname)}}, r.bytes_sent);
  m.counter("sluice_replica_received_bytes_total", "Bytes received from the replica since it connected.",
            {{"replica", id}, {"hostname", clean_utf8(r.hostname)}}, r.bytes_received);
  for (const auto& d : r.databases) {
    const Labels labels = {
        {"replica", id}, {"hostname", clean_utf8(r.hostname)}, {"db", database_label(d.name)}};
    m.gauge("sluice_replica_durable_txid", "TXID the replica has on disk.", labels, d.durable.value());
    m.gauge("sluice_replica_applied_txid", "TXID the replica's readers see.", labels, d.applied.value());
    if (d.resync.phase != replication::ResyncProgress::Phase::none) add_resync(m, labels, d.resync);
    if (const DatabaseStatus* own = s.find(d.name)) {
      const double lag = static_cast<double>(own->pos.txid.value()) - static_cast<double>(d.applied.value());
      m.gauge("sluice_replica_lag_txids", "Change sets the replica has not applied yet.", labels,
              lag > 0 ? lag : 0);
    }
  }
}

void add_subscriber(Families& m, const replication::SubscriberStatus& s) {
  m.gauge("sluice_connected", "1 while this replica is connected to the primary.", {}, s.connected);
  m.gauge("sluice_primary_refused", "1 while this replica refuses a primary that lacks its transactions.", {},
          !s.refusal.empty());
  m.gauge("sluice_synced", "1 once this replica has caught up since it connected.", {}, s.synced);
  if (s.lag_ms) {
    m.gauge("sluice_lag_seconds", "Time by which the applied changes trail the primary.", {},
            to_seconds(*s.lag_ms));
  }
  m.counter("sluice_received_bytes_total", "Bytes received from the primary.", {}, s.bytes_received);
  m.counter("sluice_sent_bytes_total", "Bytes sent to the primary.", {}, s.bytes_sent);
  m.counter("sluice_resyncs_total", "Resynchronisations that this replica requested.", {}, s.resyncs);
}

void add_election(Families& m, const cluster::ElectionStatus& e) {
  m.gauge("sluice_election_state", "1 for the node's current election state.",
          {{"state", std::string(cluster::to_string(e.state))}}, 1);
  m.gauge("sluice_lease_store_ok", "0 if the last call to the lease store failed.", {},
          e.store_error.empty());
  m.gauge("sluice_members", "Members of the cluster, as far as this node knows.", {}, e.members.size());
  m.gauge("sluice_members_in_sync", "Members that could lead without losing a commit.", {},
          static_cast<double>(
              std::ranges::count_if(e.members, [](const auto& member) { return member.in_sync; })));
  if (e.lease_left)
    m.gauge("sluice_lease_left_seconds", "Time until this primary's lease expires unless renewed.", {},
            std::chrono::duration<double>(*e.lease_left).count());
  m.counter("sluice_elections_won_total", "Times that this node became the primary since it started.", {},
            e.elections_won);
  m.counter("sluice_leases_lost_total", "Times that this node stopped writers because it had lost its lease.",
            {}, e.leases_lost);
  m.counter("sluice_handoffs_total", "Times that this node handed off the primary role.", {}, e.handoffs);
}

void add_proxy(Families& m, const net::ProxyStatus& proxy) {
  for (const auto& [outcome, count] : proxy.requests)
    m.counter("sluice_proxy_requests_total", "HTTP requests that the proxy has answered.",
              {{"outcome", outcome}}, count);
  m.gauge("sluice_proxy_waiting_requests",
          "HTTP requests that wait for a primary, a position or a connection.", {}, proxy.waiting);
}

void add_latencies(Families& m, const NodeStatus& s) {
  m.histogram("sluice_fuse_request_seconds", "Time in the handler of a FUSE request.", s.fuse_latency);
  m.histogram("sluice_log_sync_seconds", "Time to sync a change log to disk.", s.log_sync_latency);
  m.histogram("sluice_apply_seconds", "Time to apply a received change set.", s.apply_latency);
  m.histogram("sluice_write_token_wait_seconds",
              "Time from this node's request for a write token to the grant.", s.forwarding.wait_latency);
  m.histogram("sluice_forwarded_commit_seconds", "Time for which a forwarded commit waited for the primary.",
              s.forwarding.commit_latency);
  for (const replication::TokenStatus& token : s.forwarding.tokens) {
    m.gauge("sluice_write_token_waiting", "Nodes that wait for the write token; the label names its holder.",
            {{"db", database_label(token.database)}, {"holder", clean_utf8(token.holder)}},
            token.waiting.size());
  }
  if (!s.sync.empty())
    m.histogram("sluice_quorum_commit_seconds", "Time for which a commit waited for its quorum.",
                s.quorum_latency);
  if (s.election)
    m.histogram("sluice_lease_renewal_seconds", "Time of an attempt to renew the lease.",
                s.election->renewals);
  if (s.proxy)
    m.histogram("sluice_proxy_wait_seconds", "Time for which the proxy held a request.", s.proxy->waits);
}

/// A URL without its options can be the same for two stores. Their positions then tell them apart.
Labels backup_labels(const std::vector<backup::BackupStatus>& all, std::size_t index) {
  const auto label_of = [](const backup::BackupStatus& one) { return clean_utf8(one.url); };
  Labels labels = {{"url", label_of(all[index])}};
  if (std::ranges::count(all, label_of(all[index]), label_of) > 1)
    labels.push_back({"store", std::to_string(index + 1)});
  return labels;
}

void add_backup(Families& m, const backup::BackupStatus& b, const Labels& url) {
  m.gauge("sluice_backup_lag_seconds", "Age of the oldest change that the backup lacks.", url,
          to_seconds(b.lag_ms));
  m.gauge("sluice_backup_failing",
          "Databases whose last upload or maintenance failed; the store itself counts as one.", url,
          b.failing.size());
  m.gauge("sluice_backup_verified_timestamp_seconds",
          "When every database last restored to its checksum; 0 if never.", url, to_seconds(b.verified_ms));
  m.gauge("sluice_backup_last_error_timestamp_seconds", "Time of the last error; 0 if none.", url,
          to_seconds(b.last_error_ms));
  m.counter("sluice_backup_errors_total", "Failed attempts since this node became the primary.", url,
            b.errors);
  m.counter("sluice_backup_repairs_total", "Snapshots requested because an object was missing or corrupt.",
            url, b.repairs);
  m.counter("sluice_backup_requests_total", "Requests to the store for uploads and maintenance.", url,
            b.requests);
}

}  // namespace

std::string metrics_text(const NodeStatus& s) {
  Families m;
  m.gauge("sluice_build_info", "Version of Sluice.", {{"version", SLUICE_VERSION}}, 1);
  m.gauge("sluice_is_primary", "1 on the primary.", {}, s.role == storage::Role::primary);
  m.gauge("sluice_ready", "1 when /v1/ready answers 200.", {}, s.ready());
  m.gauge("sluice_epoch", "Epoch of the primary.", {}, s.epoch.value());
  m.gauge("sluice_uptime_seconds", "Uptime of the node.", {}, to_seconds(s.uptime_ms));
  m.gauge(
      "sluice_db_count", "Databases with content.", {},
      static_cast<double>(std::ranges::count_if(s.databases, [](const auto& d) { return d.pages != 0; })));
  for (const DatabaseStatus& d : s.databases) add_database(m, d);
  m.gauge("sluice_files", "Replicated ordinary files.", {}, s.files);
  m.gauge("sluice_file_problems", "Ordinary files that this node cannot store or read.", {},
          s.file_problems.size());
  m.gauge("sluice_diverged", "Reports of diverged transactions in lost+found.", {}, s.diverged.size());
  if (s.election) add_election(m, *s.election);
  for (std::size_t i = 0; i < s.backups.size(); ++i) add_backup(m, s.backups[i], backup_labels(s.backups, i));
  if (s.proxy) add_proxy(m, *s.proxy);
  if (s.application)
    m.gauge("sluice_application_failing", "1 while this node's application stays down.", {},
            s.application->state == ApplicationStatus::State::failing);
  if (s.certificate_expires_ms)
    m.gauge("sluice_certificate_expiry_timestamp_seconds", "When this node's TLS certificate expires.", {},
            to_seconds(*s.certificate_expires_ms));
  if (!s.sync.empty()) {
    m.gauge("sluice_waiting_commits", "Commits that wait for other members.", {}, s.waiting_commits);
    m.counter("sluice_refused_commits_total",
              "Commits that failed because too few members confirmed them in time.", {}, s.refused_commits);
  }
  if (s.role == storage::Role::primary) {
    m.gauge("sluice_replica_count", "Replicas connected.", {}, s.replicas.size());
    for (const auto& r : s.replicas) add_replica(m, r, s);
  } else if (s.subscriber) {
    add_subscriber(m, *s.subscriber);
  }
  for (const auto& [opcode, count] : s.fuse_requests) {
    m.counter("sluice_fuse_requests_total", "FUSE requests served.", {{"opcode", opcode}}, count);
  }
  for (const auto& [name, count] : s.capture) {
    m.counter("sluice_capture_" + name + "_total", "Capture counter: " + name + ".", {}, count);
  }
  add_latencies(m, s);
  m.gauge("process_resident_memory_bytes", "Resident memory of the daemon.", {}, resident_bytes());
  m.gauge("process_open_fds", "Open file descriptors of the daemon.", {}, open_descriptors());
  return m.text();
}

}  // namespace sluice::server
