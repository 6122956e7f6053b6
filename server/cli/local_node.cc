#include "server/cli/local_node.h"

#include <fmt/format.h>
#include <netdb.h>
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

/// The node binds only the first address of a name, and another user could bind the others.
std::string first_address(const std::string& host) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  if (::getaddrinfo(host.c_str(), nullptr, &hints, &found) != 0) return host;
  std::array<char, NI_MAXHOST> text{};
  const int failed =
      ::getnameinfo(found->ai_addr, found->ai_addrlen, text.data(), text.size(), nullptr, 0, NI_NUMERICHOST);
  ::freeaddrinfo(found);
  return failed == 0 ? text.data() : host;
}

Result<std::string> local_url(const Config& config) {
  TRY_ASSIGN(net::HostPort address, net::parse_host_port(config.listen));
  if (address.host.find_first_not_of("0.:") == std::string::npos)
    address.host = address.host == "::" ? "::1" : "127.0.0.1";
  if (!config.secrets.requires_tls())
    return "http://" + net::HostPort{first_address(address.host), address.port}.to_string();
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

/// The memfd is among the first descriptors that `sluice mount` opens.
std::optional<LocalNode> read_announcement(const std::filesystem::path& process) {
  constexpr int kSearchedDescriptors = 64;
  std::error_code error;
  for (int number = 0; number < kSearchedDescriptors; ++number) {
    const std::filesystem::path descriptor = process / "fd" / std::to_string(number);
    if (std::filesystem::read_symlink(descriptor, error) !=
        fmt::format("/memfd:{} (deleted)", kAnnouncementName))
      continue;
    // Another user's announcement could make the command send any file, as its token, to any address. That
    // user can pass a memfd to a set-user-ID program, so the memfd's own owner decides.
    const UniqueFd pinned(::open(descriptor.c_str(), O_PATH | O_CLOEXEC));
    struct stat st{};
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
  const std::string own_users = process_status("self", "Uid");  // real, effective, saved and file system
  std::map<std::string, LocalNode> nodes;
  std::error_code error;
  for (const std::filesystem::path& process : std::filesystem::directory_iterator("/proc", error)) {
    const std::string id = process.filename();
    if (!parse_integer<pid_t>(id) || process_status(id, "Uid") != own_users ||
        !std::filesystem::equivalent(process / "ns/net", "/proc/self/ns/net", error))
      continue;
    auto node = read_announcement(process);
    if (node && std::filesystem::equivalent(process / "root", "/", error))
      nodes.emplace(id, std::move(*node));
  }
  return nodes;
}

}  // namespace

bool LocalNode::has_url(const std::string& other) const {
  const auto address_of = [](const std::string& text) {
    auto address = net::parse_node_url(text);
    if (address && (address->host == "localhost" || address->host == "::1")) address->host = "127.0.0.1";
    return address ? address->to_string() : std::string();
  };
  const std::string wanted = address_of(other);
  return !wanted.empty() && (wanted == address_of(url) || wanted == address_of(advertised_url));
}

Result<void> LocalNode::check_listens() const {
  TRY_ASSIGN(const net::HostPort address, net::parse_node_url(url));
  constexpr std::size_t kAddress = 1, kState = 3, kUser = 7;  // columns, see proc(5)
  for (const char* path : {"/proc/net/tcp", "/proc/net/tcp6"}) {
    std::ifstream table(path);
    for (std::string line; std::getline(table, line);) {
      const std::vector<std::string> columns = split_list(line, " ");
      if (columns.size() > kUser && columns[kAddress].ends_with(fmt::format(":{:04X}", address.port)) &&
          columns[kState] == "0A" && columns[kUser] == std::to_string(::geteuid()))
        return {};
    }
  }
  return make_error(Errc::unavailable,
                    "the node does not listen at " + url + "; it is starting, or its log has the cause");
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
