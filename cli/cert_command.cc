// `sluice cluster cert`: creates a certificate authority, and certificates for nodes and clients.
#include <CLI/CLI.hpp>
#include <filesystem>

#include "base/command_text.h"
#include "base/os.h"
#include "cli/certificate_files.h"
#include "cli/client_support.h"

namespace sluice::cli {
namespace {

struct CertArguments {
  std::string directory;
  std::vector<std::string> hosts;
  std::string role;  ///< empty: member
  std::vector<std::string> databases;
  std::string name;
  int days = kCertificateDays;
  bool force = false;
};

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

  const net::CertificateRequest request = certificate_request(name, a.hosts, grant, a.days);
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
  print_line("  " + shell_command("--tls-ca {} --tls-cert {} --tls-key {}", a.directory + "/ca.pem",
                                  base + ".pem", base + ".key"));
  return {};
}

}  // namespace

void add_cert_command(CLI::App& cluster, Command& selected) {
  auto* cert = cluster.add_subcommand("cert", "Create a TLS certificate, and an authority if there is none");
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

}  // namespace sluice::cli
