// `sluice cert`: creates a certificate authority, and certificates for nodes and clients.
#include <sys/stat.h>

#include <CLI/CLI.hpp>
#include <filesystem>

#include "base/os.h"
#include "net/tls/certificate_authority.h"
#include "server/access/grant.h"
#include "server/cli/client_support.h"

namespace sluice::server {
namespace {

constexpr int kAuthorityDays = 7305;

struct CertArguments {
  std::string directory;
  std::vector<std::string> hosts;
  std::string role;  ///< empty: member
  std::vector<std::string> databases;
  std::string name;
  int days = 1826;
  bool force = false;
};

Result<void> write_pem(const std::string& path, const std::string& text, mode_t mode) {
  return write_new_file(path, true, [&](int fd) -> Result<void> {
    if (::fchmod(fd, mode) != 0) return errno_error("chmod " + path, errno);
    return write_full(fd, 0, as_bytes(text), path);
  });
}

/// Writes BASE.pem and BASE.key.
Result<void> write_key_pair(const std::string& base, const net::KeyPair& pair) {
  TRY(write_pem(base + ".key", pair.key, 0600));
  return write_pem(base + ".pem", pair.certificate, 0644);
}

/// Returns nullopt if the directory has no authority yet.
Result<std::optional<net::KeyPair>> read_authority(const std::string& base) {
  FileSystem& fs = real_file_system();
  TRY_ASSIGN(const bool has_certificate, fs.exists(base + ".pem"));
  TRY_ASSIGN(const bool has_key, fs.exists(base + ".key"));
  if (!has_certificate && !has_key) return std::optional<net::KeyPair>();
  if (!has_certificate || !has_key)
    return make_error(Errc::not_found, base + (has_key ? ".pem" : ".key") +
                                           " is missing; run the command in the directory that has the whole "
                                           "authority, or in a new one");
  TRY_ASSIGN(const Bytes certificate, read_file(fs, base + ".pem", 1 << 20));
  TRY_ASSIGN(const Bytes key, read_file(fs, base + ".key", 1 << 20));
  return std::optional(net::KeyPair{std::string(as_text(certificate)), std::string(as_text(key))});
}

Result<void> create_certificate(CertArguments a) {
  // Otherwise a renewal could make a member of an edge replica by mistake.
  if (a.force && a.role.empty() && !a.name.empty())
    return make_error(Errc::invalid_argument, "--force with --name also needs --role");
  if (a.role.empty()) a.role = "member";
  TRY_ASSIGN(const Grant grant, Grant::create(a.role, a.databases));
  const bool is_node = grant.role == AccessRole::member || grant.role == AccessRole::replica;
  if (is_node && a.hosts.empty())
    return make_error(Errc::invalid_argument, "name at least one HOST at which other nodes reach this one");
  const std::string name = !a.name.empty() ? a.name : grant.role == AccessRole::member ? "node" : a.role;
  if (name == "ca" || name.size() > 64 || name.find('/') != std::string::npos)
    return make_error(Errc::invalid_argument,
                      "--name must be a file name other than 'ca', of at most 64 bytes");
  const std::string base = a.directory + "/" + name;
  TRY_ASSIGN(const bool exists, real_file_system().exists(base + ".key"));
  if (exists && !a.force)
    return make_error(Errc::exists, base + ".key exists; renew it with --force, or choose another --name");

  net::CertificateRequest request{name, a.hosts, grant_uris(grant), a.days};
  // The command line reaches its own node at a loopback address.
  if (!a.hosts.empty()) request.hosts.insert(request.hosts.end(), {"localhost", "127.0.0.1", "::1"});
  TRY_ASSIGN(const auto found, read_authority(a.directory + "/ca"));
  const net::KeyPair authority = found ? *found : net::create_authority(kAuthorityDays);
  TRY_ASSIGN(const net::KeyPair issued, net::issue_certificate(authority, request));
  if (!found) {
    std::error_code error;
    std::filesystem::create_directories(a.directory, error);
    if (error) return errno_error("create " + a.directory, error.value());
    TRY(write_key_pair(a.directory + "/ca", authority));
    print_line("created the authority " + a.directory + "/ca.pem; keep ca.key private, and off the nodes");
  }
  TRY(write_key_pair(base, issued));
  print_line(
      fmt::format("created a certificate with the role {0}, for {1} days; use it with", a.role, a.days));
  print_line(fmt::format("  --tls-ca {0}/ca.pem --tls-cert {1}.pem --tls-key {1}.key", a.directory, base));
  return {};
}

}  // namespace

void add_cert_command(CLI::App& app, Command& selected) {
  auto* cert = app.add_subcommand("cert", "Create a TLS certificate, and an authority if there is none");
  auto a = std::make_shared<CertArguments>();
  cert->add_option("DIR", a->directory, "directory for ca.pem, ca.key, node.pem and node.key")->required();
  cert->add_option("HOST", a->hosts, "names and IP addresses in the URLs of the nodes that will use it");
  cert->add_option("--role", a->role, "monitor, replica, member (default) or admin")->type_name("ROLE");
  cert->add_option("--databases", a->databases, "limit a replica to these databases; repeatable")
      ->type_name("PATTERN,…")
      ->allow_extra_args(false)
      ->delimiter(',');
  cert->add_option("--name", a->name, "write NAME.pem and NAME.key (default: node, or the role)")
      ->type_name("NAME");
  cert->add_option("--days", a->days, "validity (default: five years)")->check(CLI::Range(1, kAuthorityDays));
  cert->add_flag("--force", a->force, "replace NAME.pem and NAME.key; the authority is never replaced");
  on_selected(cert, a, selected, create_certificate);
}

}  // namespace sluice::server
