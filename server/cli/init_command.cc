// `sluice init`: writes the configuration and the keys of a single server or of a cluster (decision 0040).
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <boost/algorithm/string.hpp>
#include <boost/json.hpp>
#include <filesystem>
#include <set>

#include "base/os.h"
#include "server/cli/certificate_files.h"
#include "server/cli/client_support.h"
#include "server/cli/mount_arguments.h"

namespace sluice::server {
namespace {

constexpr std::uint64_t kMaxInitFileBytes = 1u << 20;

// One of two nodes is no majority, so the bucket takes the place of the third. A failover then lasts as long
// as the lease.
constexpr const char* kSyncOfTwoHosts = "  ttl: 10s\nsync: backup";

struct InitArguments {
  std::string directory;
  std::vector<std::string> hosts;
  std::vector<std::string> edge_hosts;
  std::vector<std::string> local;
  std::string backup;
  std::string owner;
  std::string proxy_target;
  std::string run_on = "primary";
  std::vector<std::string> environment;
  std::vector<std::string> application;
  bool force = false;
  const CLI::App* command = nullptr;
};

enum class NodeKind : std::uint8_t {
  single,  ///< The only host: a static primary with a backup, which listens only on loopback.
  member,  ///< Takes part in elections.
  edge,    ///< Only reads, from the first member. It gets no secret that gives more rights than that.
};

struct NodeFiles {
  NodeKind kind;
  std::string directory;
  std::string config;
  net::KeyPair certificate;
};

/// A JSON string is a YAML scalar. The escape keeps the node from expanding `$NAME`.
std::string yaml_scalar(const std::string& text) {
  return boost::replace_all_copy(boost::json::serialize(boost::json::string(text)), "$", "\\x24");
}

/// Returns the command that starts the application as its owner, with only that user's login variables and
/// --env.
Result<std::string> application_command(const InitArguments& a, const Owner& owner) {
  std::vector<std::string> words = a.environment;
  for (std::string& setting : words) {
    const std::string name = setting.substr(0, setting.find('='));
    if (name.empty() || name.starts_with('-'))
      return make_error(Errc::invalid_argument, "--env must be NAME=VALUE or NAME, such as PORT=8000");
    if (name != setting) continue;
    const char* const value = std::getenv(name.c_str());
    if (value == nullptr)
      return make_error(Errc::invalid_argument,
                        "--env " + name + " is not set; export it, or write NAME=VALUE");
    setting += std::string("=") + value;
  }
  if (!words.empty()) words.insert(words.begin(), "env");
  words.insert(words.end(), a.application.begin(), a.application.end());
  return fmt::format("setpriv --reuid {} --regid {} --clear-groups --reset-env -- {}", owner.uid, owner.gid,
                     join_command(std::move(words)));
}

std::string member_url(const std::string& host) {
  return "https://" + net::HostPort{host, net::kDefaultNodePort}.to_string();
}

/// Returns the sections of sluice.yml that say how the node reaches the others.
std::string network_config(const InitArguments& a, const std::string& host, NodeKind kind,
                           const std::string& lease_type) {
  if (kind == NodeKind::single) return "";
  const std::string http = fmt::format(R"(http:
  addr: ":{}"
  tls-ca: /etc/sluice/ca.pem
  tls-cert: /etc/sluice/node.pem
  tls-key: /etc/sluice/node.key
)",
                                       net::kDefaultNodePort);
  if (kind == NodeKind::edge)
    return http + fmt::format("lease:\n  hostname: {}\n  primary-url: {}\n", yaml_scalar(host),
                              yaml_scalar(member_url(a.hosts.front())));
  std::vector<std::string> members;
  std::ranges::transform(a.hosts, std::back_inserter(members), member_url);
  return http + fmt::format(R"(  access-file: /etc/sluice/access
lease:
  type: {}
  hostname: {}
  advertise-url: {}
  members: {}
{}
)",
                            lease_type, yaml_scalar(host), yaml_scalar(member_url(host)),
                            yaml_scalar(boost::join(members, ",")),
                            a.hosts.size() == 2 ? kSyncOfTwoHosts : "sync: quorum");
}

/// Returns a valid sluice.yml.
Result<std::string> node_config(const InitArguments& a, const std::string& host, NodeKind kind) {
  TRY_ASSIGN(const backup::Location store, backup::Location::parse(a.backup));
  if (store.bucket.empty() && kind != NodeKind::single)
    return make_error(Errc::invalid_argument,
                      "--backup must be a bucket (s3://, gs:// or abs://), because it also holds the lease");
  const std::optional<Owner> owner = parse_owner(a.owner);
  if (!owner)
    return make_error(Errc::invalid_argument, "--owner must be a numeric UID:GID, such as 1000:1000");
  if (!a.proxy_target.empty() && net::parse_host_port(a.proxy_target).has_error())
    return make_error(Errc::invalid_argument, "--proxy-target must be HOST:PORT, such as 127.0.0.1:8000");
  std::string text = fmt::format(R"(# Written by `sluice init`. It belongs in /etc/sluice on one node.
fuse:
  dir: /srv/databases
  owner: {}
data:
  dir: /var/lib/sluice
)",
                                 yaml_scalar(a.owner));
  text += network_config(a, host, kind, store.scheme);
  if (kind != NodeKind::edge)
    text += fmt::format("backup:\n  url: {}\n  key-file: /etc/sluice/backup.key\n", yaml_scalar(a.backup));
  if (!a.local.empty()) text += "local: " + yaml_scalar(boost::join(a.local, ",")) + "\n";
  if (!a.proxy_target.empty() && kind == NodeKind::member) text += "sync-wait: response\n";
  if (!a.proxy_target.empty())
    text += fmt::format("proxy:\n  addr: \":8080\"\n  target: {}\n", yaml_scalar(a.proxy_target));
  text += a.run_on == "primary" ? "run-on: primary\n" : "run-on: all\n";
  if (!a.application.empty()) {
    TRY_ASSIGN(const std::string command, application_command(a, *owner));
    text += "exec: " + yaml_scalar(command) + "\n";
  }
  MountArguments mount;
  mount.config_file = "sluice.yml";
  mount.config_text = text;
  const Result<Config> config = make_config(std::move(mount));
  if (config.has_value()) return text;
  return make_error(Errc::invalid_argument, boost::replace_all_copy(config.error().message, "\n", "; "));
}

/// Without `--`, the words of the application's command would become hosts.
Result<void> check_has_dashes(const InitArguments& a) {
  if (a.run_on != "primary" && a.run_on != "all" && a.run_on != "none")
    return make_error(Errc::invalid_argument, "--run-on must be primary, all or none");
  if (a.run_on == "none" && !(a.application.empty() && a.environment.empty()))
    return make_error(Errc::invalid_argument,
                      "with --run-on none, Sluice starts no application; remove its command and --env");
  if (a.run_on != "none" && a.application.empty())
    return make_error(Errc::invalid_argument,
                      fmt::format("the application's command is missing, and the hosts would be: {}. End the "
                                  "line with `-- APP ARG...`",
                                  boost::join(a.hosts, " ")));
  const auto is_host = [](const CLI::Option* option) { return option->get_name() == "HOST"; };
  const auto& order = a.command->parse_order();
  const auto first = std::ranges::find_if(order, is_host);
  const auto adjacent = static_cast<std::size_t>(std::find_if_not(first, order.end(), is_host) - first);
  if (adjacent >= a.hosts.size()) return {};
  return make_error(Errc::invalid_argument, "'" + a.hosts[adjacent] +
                                                "' is apart from the other hosts; list the hosts together, "
                                                "and put `--` before the application's command");
}

Result<void> check_hosts(const InitArguments& a) {
  if (!a.edge_hosts.empty() && (a.hosts.size() == 1 || a.run_on == "primary"))
    return make_error(Errc::invalid_argument,
                      "--edge needs two or more other hosts, and --run-on all, because an edge replica runs "
                      "its own instance of the application");
  std::vector<std::string> hosts = a.hosts;
  hosts.insert(hosts.end(), a.edge_hosts.begin(), a.edge_hosts.end());
  std::set<std::string> seen;
  for (const std::string& host : hosts) {
    const auto address = net::parse_node_url(member_url(host));
    if (!address || address->host != host || host.starts_with('.') ||
        host.find_first_of("*,") != std::string::npos)
      return make_error(Errc::invalid_argument, "'" + host +
                                                    "' is not a host name or an IP address; separate the "
                                                    "hosts by spaces, without a scheme or a port");
    if (!seen.insert(boost::to_lower_copy(host)).second)
      return make_error(Errc::invalid_argument,
                        "the host " + host + " is listed twice; each node needs a machine of its own");
  }
  return {};
}

/// The path of the host's sluice.yml from an earlier run. A new host inherits the edits of another one of its
/// kind. Empty if there is no such file.
std::string earlier_config(const std::string& directory, const std::string& host, NodeKind kind) {
  std::error_code error;
  std::set<std::string> similar;
  for (const auto& entry : std::filesystem::directory_iterator(directory, error)) {
    const std::string path = entry.path() / "sluice.yml";
    const auto content = read_file(real_file_system(), path, kMaxInitFileBytes);
    if (entry.path().filename() == host && std::filesystem::exists(path, error)) return path;
    const bool is_edge = content && as_text(*content).find("\n  primary-url:") != std::string_view::npos;
    if (content && is_edge == (kind == NodeKind::edge)) similar.insert(path);
  }
  return similar.empty() ? "" : *similar.begin();
}

/// Returns the file at `path`, with the operator's edits, and with the hosts of `generated`. Errc::exists if
/// it contradicts another argument.
Result<std::string> merge_config(const std::string& path, const std::string& generated) {
  TRY_ASSIGN(const Bytes content, read_file(real_file_system(), path, kMaxInitFileBytes));
  std::string text = std::string(as_text(content));
  const auto line_of = [](const std::string& config, const std::string& key) {
    const std::size_t start = std::min(config.find("\n" + key), config.size());
    return config.substr(start, config.find('\n', start + 1) - start);
  };
  const auto differs = [&path](const std::string& key) {
    return make_error(
        Errc::exists,
        fmt::format("these arguments would change '{}' in {}; repeat those of the first run, or add "
                    "--force, which keeps the keys but discards your edits of that file",
                    boost::trim_copy(key), path));
  };
  for (const std::string key : {"  owner:", "  url:", "local:", "  target:", "run-on:", "exec:"})
    if (text.find(line_of(generated, key)) == std::string::npos) return differs(key);
  for (const std::string key : {"  hostname:", "  advertise-url:", "  members:", "  primary-url:"}) {
    if (line_of(text, key).empty() != line_of(generated, key).empty()) return differs(key);
    boost::replace_first(text, line_of(text, key), line_of(generated, key));
  }
  return text;
}

Result<void> make_private_directory(const std::string& path) {
  if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) return errno_error("create " + path, errno);
  return real_file_system().sync_directory(parent_directory(path));
}

/// Returns the content of the file with the token for the status page, which it creates if necessary.
Result<std::string> monitor_token(const std::string& path) {
  if (const auto earlier = read_file(real_file_system(), path, kMaxInitFileBytes))
    return std::string(as_text(*earlier));
  std::array<unsigned char, 24> secret{};
  if (::getentropy(secret.data(), secret.size()) != 0) return errno_error("getentropy", errno);
  std::string token = fmt::format("{:02x}\n", fmt::join(secret, ""));
  TRY(write_text_file(path, token, 0600));
  return token;
}

/// Replaces only sluice.yml, because a node may be using the other files.
Result<void> write_node_files(const NodeFiles& node, const std::string& authority,
                              const std::string& token_path) {
  TRY(make_private_directory(node.directory));
  const auto is_missing = [&node](const char* name) {
    return !value_or(real_file_system().exists(node.directory + name), true);
  };
  if (node.kind != NodeKind::single) {
    if (is_missing("/ca.pem")) TRY(write_text_file(node.directory + "/ca.pem", authority, 0644));
    if (is_missing("/node.pem") || is_missing("/node.key"))
      TRY(write_key_pair(node.directory + "/node", node.certificate));
  }
  if (node.kind == NodeKind::member) {
    TRY_ASSIGN(const std::string token, monitor_token(token_path));
    if (is_missing("/access")) TRY(write_text_file(node.directory + "/access", "monitor " + token, 0600));
  }
  return write_text_file(node.directory + "/sluice.yml", node.config, 0600);  // --env may have secrets
}

Result<NodeFiles> make_node_files(const InitArguments& a, const std::string& host, NodeKind kind,
                                  const net::KeyPair& authority) {
  TRY_ASSIGN(std::string config, node_config(a, host, kind));
  if (const std::string earlier = earlier_config(a.directory, host, kind); !earlier.empty() && !a.force) {
    TRY_ASSIGN(config, merge_config(earlier, config));
  }
  // A command on a member uses its node's certificate to call the primary.
  const Grant grant{kind == NodeKind::edge ? AccessRole::replica : AccessRole::admin};
  TRY_ASSIGN(net::KeyPair certificate,
             net::issue_certificate(authority, certificate_request("node", {host}, grant, kCertificateDays)));
  return NodeFiles{kind, a.directory + "/" + host, std::move(config), std::move(certificate)};
}

void print_next_steps(const InitArguments& a, const NodeFiles& first) {
  print_line("Copy each node's files and backup.key to its /etc/sluice, and run `sluice doctor` there.");
  if (!a.edge_hosts.empty()) print_line("Give an edge replica only its own files, without backup.key.");
  print_line("Keep " + a.directory + " in a safe place, apart from the nodes and the bucket:");
  print_line("no backup can be restored without backup.key, and no node can be added without ca.key.");
  print_line("Save this command there too. A node that is running uses new settings only after a restart.");
  if (first.kind == NodeKind::single) return;
  print_line(fmt::format("For the status page, open {}/ and enter the token from {}/monitor.token.",
                         member_url(a.hosts.front()), a.directory));
  print_line("Your browser warns about the certificate until you import " + a.directory + "/ca.pem.");
  if (a.run_on == "primary") {
    print_line("Only the primary runs the application. If it keeps no state in memory and has no timers,");
    print_line("as a typical Rails or Django application, --run-on all runs it on every node.");
  } else {
    print_line("Every node runs the application. That loses data if it keeps state in memory or has timers,");
    print_line("as Node-RED and most other off-the-shelf applications do. Those need --run-on primary.");
  }
  if (first.config.find("\nsync-wait: response") != std::string::npos) {
    print_line("The proxy confirms a write only when a failover cannot lose it (sync-wait: response).");
    print_line("If the application also answers without the proxy, as over SSH, change that to `commit`.");
  }
  if (first.config.find("\nsync: backup") != std::string::npos) {
    print_line("Each write waits for the bucket (sync: backup), so that one node can go on without a loss.");
    print_line("With three nodes, `sluice sync-mode quorum` makes commits and failovers faster.");
  } else if (a.hosts.size() == 2) {
    print_error("warning: with fewer than three nodes, writes stop when any node is down");
  }
}

Result<void> init_cluster(const InitArguments& a) {
  // Everything is checked before the first write.
  TRY(check_has_dashes(a));
  TRY(check_hosts(a));
  const std::string key_path = a.directory + "/backup.key";
  TRY_ASSIGN(const auto found, read_authority(a.directory + "/ca"));
  std::error_code error;
  const bool has_key = std::filesystem::exists(key_path, error);
  const auto files = std::distance(std::filesystem::directory_iterator(a.directory, error), {});
  // New keys would split a cluster whose files are here. A backup.key on its own is for a new authority.
  if (found || has_key) TRY(backup::read_key_file(key_path));
  if (!found && files > (has_key ? 1 : 0))
    return make_error(
        Errc::exists,
        a.directory +
            " is not empty and has no ca.key; name a new directory, or that of an earlier `sluice init`");
  const net::KeyPair authority = found ? *found : net::create_authority(kAuthorityDays);
  std::vector<NodeFiles> nodes;
  for (const std::string& host : a.hosts) {
    const NodeKind kind = a.hosts.size() == 1 ? NodeKind::single : NodeKind::member;
    TRY_ASSIGN(NodeFiles node, make_node_files(a, host, kind, authority));
    nodes.push_back(std::move(node));
  }
  for (const std::string& host : a.edge_hosts) {
    TRY_ASSIGN(NodeFiles node, make_node_files(a, host, NodeKind::edge, authority));
    nodes.push_back(std::move(node));
  }

  if (!found) {
    TRY(make_private_directory(a.directory));
    if (!has_key) TRY(backup::generate_key(key_path, backup::KeyFile::create));
    TRY(write_key_pair(a.directory + "/ca", authority));
  }
  for (const NodeFiles& node : nodes) {
    TRY(write_node_files(node, authority.certificate, a.directory + "/monitor.token"));
    print_line("wrote " + node.directory + "/");
  }
  print_next_steps(a, nodes.front());
  return {};
}

}  // namespace

void add_init_command(CLI::App& app, std::vector<std::string> application, Command& selected) {
  auto* init =
      app.add_subcommand("init", "Write the configuration and the keys for one server or for a cluster");
  auto a = std::make_shared<InitArguments>();
  a->application = std::move(application);
  a->command = init;
  init->add_option("DIR", a->directory, "a new directory, for the cluster's keys and each node's files")
      ->required();
  init->add_option(
          "HOST", a->hosts,
          "the names or IP addresses at which the nodes reach each other; one host is a server with a "
          "backup, and more are a cluster with TLS and failover")
      ->required();
  init->add_option("--backup", a->backup,
                   "s3://BUCKET/PREFIX, gs://… or abs://…, for the backup and the lease; with one host also "
                   "file:///DIR")
      ->type_name("URL")
      ->required();
  init->add_option("--owner", a->owner, "the application's user and group")->type_name("UID:GID")->required();
  init->add_option("--proxy-target", a->proxy_target,
                   "where a web application listens; the proxy serves it on port 8080")
      ->type_name("HOST:PORT");
  init->add_option(
          "--run-on", a->run_on,
          "primary (default): one instance, which moves with the primary; suits any application. all: an "
          "instance on every node; only for applications that keep no state in memory. none: you start such "
          "an application yourself")
      ->type_name("primary|all|none");
  init->add_option("--env", a->environment,
                   "a variable for the application; without a value, the current one; repeatable")
      ->type_name("NAME[=VALUE]")
      ->allow_extra_args(false);
  init->add_option("--local", a->local, "files that stay on their node, such as logs and caches; repeatable")
      ->type_name("PATTERN")
      ->allow_extra_args(false);
  init->add_option("--edge", a->edge_hosts,
                   "also write a read-only replica that never becomes the primary; repeatable")
      ->type_name("HOST")
      ->allow_extra_args(false);
  init->add_flag("--force", a->force, "discard the settings of an earlier run, but keep its keys");
  init->footer(
      "Add `-- APP ARG...` to have Sluice run the application as --owner. To add a node, repeat the "
      "command with one more HOST.");
  on_selected(init, a, selected, init_cluster);
}

}  // namespace sluice::server
