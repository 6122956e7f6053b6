#include "server/cli/local_node.h"

#include <fmt/format.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <fstream>
#include <map>

#include "base/os.h"

namespace sluice::server {
namespace {

constexpr const char* kAnnouncementName = "sluice-node";

/// The memfd holds these fields, each followed by a zero byte, and then '1' if TLS is optional.
std::array<std::string*, 7> announced_fields(LocalNode& node) {
  SecretFiles& files = node.secrets;
  return {&node.url,         &node.advertised_url, &files.token,
          &files.token_text, &files.tls_authority, &files.tls_certificate,
          &files.tls_key};
}

Result<std::string> local_url(const Config& config) {
  TRY_ASSIGN(net::HostPort address, net::parse_host_port(config.listen));
  if (address.host.find_first_not_of("0.:") == std::string::npos)
    address.host = address.host == "::" ? "::1" : "127.0.0.1";
  if (!config.secrets.requires_tls()) return "http://" + address.to_string();
  // A certificate from another authority may list only the advertised name.
  const auto secrets = Secrets::load(config.secrets);
  if (secrets.has_value() && !secrets->own.tls->names_host(address.host) && !config.advertise_url.empty())
    return config.advertise_url;
  return "https://" + address.to_string();
}

/// The value of a line "KEY:\tVALUE" of /proc/PROCESS/status, or "".
std::string process_status(const std::string& process, const std::string& key) {
  std::ifstream status("/proc/" + process + "/status");
  for (std::string line; std::getline(status, line);)
    if (line.starts_with(key + ":\t")) return line.substr(key.size() + 2);
  return {};
}

/// Ends early without an error, because a process can exit at any time.
std::vector<std::filesystem::path> list_proc(const std::filesystem::path& directory) {
  std::vector<std::filesystem::path> paths;
  std::error_code error;
  for (std::filesystem::directory_iterator it(directory, error), end; !error && it != end;
       it.increment(error))
    paths.push_back(it->path());
  return paths;
}

std::optional<LocalNode> read_announcement(const std::filesystem::path& process) {
  std::error_code error;
  for (const auto& descriptor : list_proc(process / "fd")) {
    if (std::filesystem::read_symlink(descriptor, error) !=
        fmt::format("/memfd:{} (deleted)", kAnnouncementName))
      continue;
    // Another user's announcement could make the command send any file, as its token, to any address. That
    // user can also exchange the descriptor at any time, so the check applies to the opened file.
    const UniqueFd pinned(::open(descriptor.c_str(), O_PATH | O_CLOEXEC));
    struct stat st {};
    if (::fstat(pinned.get(), &st) != 0 || st.st_uid != ::geteuid()) continue;
    std::ifstream content(fmt::format("/proc/self/fd/{}", pinned.get()));
    LocalNode node;
    for (std::string* field : announced_fields(node)) std::getline(content, *field, '\0');
    node.secrets.is_tls_optional = content.get() == '1';
    if (content) return node;
  }
  return std::nullopt;
}

/// By process ID.
std::map<std::string, LocalNode> announced_nodes() {
  const std::string own_name = process_status("self", "Name");
  const std::string own_users = process_status("self", "Uid");  // real, effective, saved and file system
  std::map<std::string, LocalNode> nodes;
  for (const auto& process : list_proc("/proc")) {
    const std::string id = process.filename();
    if (!parse_integer<pid_t>(id)) continue;
    const std::string name = process_status(id, "Name");
    if (name != own_name && name != "sluice" && name != "litefs") continue;
    std::error_code error;
    if (process_status(id, "Uid") != own_users ||
        !std::filesystem::equivalent(process / "ns/net", "/proc/self/ns/net", error) ||
        !std::filesystem::equivalent(process / "root", "/", error))
      continue;
    if (auto node = read_announcement(process)) nodes.emplace(id, std::move(*node));
  }
  return nodes;
}

}  // namespace

bool LocalNode::has_url(const std::string& other) const {
  const auto wanted = net::parse_node_url(other);
  return wanted && std::ranges::any_of(std::array{url, advertised_url}, [&](const std::string& one) {
           const auto own = net::parse_node_url(one);
           return own && own->port == wanted->port && own->host == wanted->host;
         });
}

Result<UniqueFd> announce_node(const Config& config) {
  TRY_ASSIGN(std::string url, local_url(config));
  LocalNode node{std::move(url), config.advertise_url, config.secrets};
  std::string text;
  for (const std::string* field : announced_fields(node)) text += *field + '\0';
  text += node.secrets.is_tls_optional ? '1' : '0';
  UniqueFd file(::memfd_create(kAnnouncementName, MFD_CLOEXEC));
  if (!file) return errno_error("memfd_create", errno);
  TRY(write_full(file.get(), 0, as_bytes(text), kAnnouncementName));
  return file;
}

Result<std::optional<LocalNode>> find_local_node(const std::string& url) {
  const auto nodes = announced_nodes();
  for (const auto& [id, node] : nodes)
    if (node.has_url(url)) return std::optional(node);
  for (std::string id = "self"; !id.empty(); id = process_status(id, "PPid"))
    if (nodes.contains(id)) return std::optional(nodes.at(id));
  // A supervisor that is starting a worker appears twice.
  std::map<std::string, LocalNode> by_url;
  for (const auto& [id, node] : nodes) by_url.emplace(node.url, node);
  std::string urls;
  for (const auto& [own, node] : by_url) {
    if (by_url.size() == 1 || node.has_url("http://127.0.0.1")) return std::optional(node);
    urls += " " + own;
  }
  if (nodes.empty() || !url.empty()) return std::optional<LocalNode>();
  return make_error(Errc::invalid_argument,
                    "several nodes run on this machine; choose one with --url:" + urls);
}

}  // namespace sluice::server
