#include "host/node_api.h"

#include <sys/xattr.h>

#include <boost/json.hpp>
#include <thread>

#include "base/os.h"
#include "host/application.h"
#include "host/files.h"
#include "net/json_text.h"
#include "net/url/url.h"
#include "process/exit_code.h"
#include "process/processes.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::host {
namespace {

/// Keeps them if no other store is left.
void drop_failing_stores(std::vector<BackupOutcome>& outcomes) {
  std::set<std::string> failing;
  for (const BackupOutcome& outcome : outcomes)
    if (!outcome.error.empty()) failing.insert(outcome.url);
  const auto fails = [&failing](const BackupOutcome& outcome) { return failing.contains(outcome.url); };
  if (!std::ranges::all_of(outcomes, fails)) std::erase_if(outcomes, fails);
}

class HttpNodeApi final : public NodeApi {
 public:
  explicit HttpNodeApi(ApiClient client) : client_(std::move(client)) {}

  // Another cluster's mount could have the same path on this machine, which the node's ID rules out.
  Result<NodeDescription> describe() override {
    TRY_ASSIGN(const boost::json::value status, get_status(client_));
    const auto field = [&status](const char* pointer) { return net::json_text(status, pointer); };
    NodeDescription node{field("/hostname"), field("/mount"), field("/data_dir")};
    constexpr std::size_t kMaxNodeFileBytes = 4096;
    const auto identity = read_file(real_file_system(), node.data_dir + "/node.json", kMaxNodeFileBytes);
    node.is_accessible = identity.has_value() &&
                         as_text(*identity).find(field("/node_id")) != std::string_view::npos &&
                         is_in_sluice_mount(node.mountpoint);
    node.has_unfinished_undo = !field("/unfinished_undo").empty();
    node.is_half_restored = node.has_unfinished_undo || field("/application/state") == "restoring";
    node.takes_part_in_elections = !field("/election/state").empty();
    if (const boost::json::value* const backups = status.as_object().if_contains("backups"))
      for (const boost::json::value& backup : backups->as_array())
        node.backup_urls.push_back(net::json_text(backup, "/url"));
    process_ = std::to_string(status.at("process").to_number<int>());
    if (node.is_accessible) {
      TRY_ASSIGN(mountpoint_, canonical_path(node.mountpoint));
      node.mountpoint = mountpoint_;
    }
    return node;
  }

  Result<ClusterStatus> cluster() override { return get_cluster_status(client_); }

  Result<NodeContents> contents(bool verifies) override {
    TRY_ASSIGN(const auto reply, expect_ok(client_.get(verifies ? "/v1/contents?verify=1" : "/v1/contents")));
    return decode_contents(reply.body);
  }

  Result<std::string> save(const std::string& database, Limit limit, Stores stores) override {
    ApiClientOptions options = client_.options();
    if (limit) options.answer_timeout_ms = static_cast<int>(limit->count());
    const MonotonicTime began = monotonic_now();
    auto outcomes = post_backup_action(ApiClient(std::move(options)), "sync", database, true);
    if (outcomes.has_error() && limit && monotonic_now() - began >= *limit)
      return make_error(Errc::deadline, "the upload takes too long");
    if (outcomes.has_error() && outcomes.error().code == Errc::not_found) return std::string();
    TRY(outcomes);
    if (stores == Stores::any) drop_failing_stores(*outcomes);
    TRY(check_outcomes(*outcomes));
    std::string time;
    for (const BackupOutcome& outcome : *outcomes)
      if (!outcome.is_deleted) time = std::max(time, outcome.timestamp);
    return time;
  }

  Result<bool> verify_backup() override {
    for (;; std::this_thread::sleep_for(std::chrono::seconds(1))) {
      TRY_ASSIGN(const ClusterStatus status, cluster());
      const auto outcomes = post_backup_action(client_, "verify", "");
      if (outcomes.has_value()) TRY(check_outcomes(*outcomes));
      if (outcomes.has_value()) return !outcomes->empty();
      if (outcomes.error().code == Errc::unsupported) return false;
      // The node is unavailable while it restores the remaining databases.
      const bool is_failing =
          status.is_restore_failing || std::ranges::any_of(status.backups, &BackupSummary::is_failing);
      if (outcomes.error().code != Errc::unavailable || is_failing) return outcomes.error();
    }
  }

  Result<void> limit_last_upload() override {
    TRY(expect_ok(client_.post("/v1/backup/limit-last-upload")));
    return {};
  }

  Result<void> begin_restore() override {
    TRY_ASSIGN(stopped_, find_application_nodes(client_));
    if (!stopped_.empty()) print_line("stopping the application");
    return stop_application(stopped_, StopReason::restore);
  }

  Result<void> end_restore() override {
    return stopped_.empty() ? Result<void>() : end_stop_for_restore(stopped_);
  }

  Result<void> await_application() override { return host::await_application(client_); }

  Result<void> set_only_writer(bool is_only_writer) override {
    CHECK(!mountpoint_.empty());
    if (::setxattr(mountpoint_.c_str(), storage::kOnlyWriterAttribute, "1", is_only_writer ? 1 : 0, 0) != 0) {
      if (errno != ESRCH) return errno_error("keep other programs out of " + mountpoint_, errno);
      if (is_only_writer)
        print_error(
            "warning: the node cannot tell programs apart here, so it cannot keep others from writing");
    }
    // A short job fails or ends by itself now.
    constexpr auto kLongestWait = std::chrono::seconds(1);
    for (const MonotonicTime until = deadline_in(kLongestWait); is_only_writer;
         std::this_thread::sleep_for(std::chrono::milliseconds(50))) {
      const std::vector<std::string> writers = other_writers();
      if (writers.empty()) break;
      if (monotonic_now() > until)
        return make_error(Errc::in_use,
                          fmt::format("{} can still write to {}; end that program, and repeat the command",
                                      fmt::join(writers, ", "), mountpoint_));
    }
    return {};
  }

  Result<void> switch_data() override {
    TRY(expect_ok(client_.post("/v1/restore")));
    return {};
  }

  Result<void> import(const Import& import) override {
    std::string target = "/v1/databases/" + net::percent_encode(import.name) + "/import?replace=1&private=1";
    if (import.force) target += "&force=1";
    if (const auto& attributes = import.attributes)
      target += fmt::format("&owner={}:{}&mode={:o}", attributes->uid, attributes->gid, attributes->mode);
    TRY(expect_ok(client_.post_file(target, import.path)));
    return {};
  }

 private:
  /// The node's own processes hold files for their replicas' writes, and for hot restarts.
  std::vector<std::string> other_writers() const {
    const dev_t device = identify_file(mountpoint_).first;
    const FileId node_program = identify_file("/proc/" + process_ + "/exe");
    std::vector<std::string> writers;
    for (const std::string& process : other_processes())
      if (writes_to(process, device) && identify_file("/proc/" + process + "/exe") != node_program)
        writers.push_back(describe_process(process));
    return writers;
  }

  const ApiClient client_;
  // These two are set by describe().
  std::string mountpoint_;
  std::string process_;
  ApplicationNodes stopped_;
};

}  // namespace

std::unique_ptr<NodeApi> connect_node(ApiClient client) {
  return std::make_unique<HttpNodeApi>(std::move(client));
}

}  // namespace sluice::host
