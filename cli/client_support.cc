#include "cli/client_support.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cstdlib>

#include "base/fd.h"
#include "base/os.h"
#include "config/time_phrase.h"
#include "host/local_node.h"
#include "net/json_text.h"

namespace sluice::cli {
void add_node_options(CLI::App* command, NodeArguments& arguments) {
  const auto add = [command](const char* flag, std::string& value, const char* help, const char* variable) {
    return command->add_option(flag, value, fmt::format("{} (variable {})", help, variable))
        ->envname(variable)
        ->type_name("FILE")
        ->group("Credentials");
  };
  SecretFiles& files = arguments.secrets;
  add("-i,--instance", arguments.instance, "the name of an instance on this machine, or a path in it",
      "SLUICE_INSTANCE")
      ->type_name("NAME")
      ->group("Options");
  add("--url", arguments.url, "the node's URL; by default, the node on this machine", "SLUICE_URL")
      ->type_name("URL")
      ->group("Options");
  add("--token-file", files.token, "file with a token that the node accepts; or set SLUICE_TOKEN",
      "SLUICE_TOKEN_FILE");
  add("--tls-ca", files.tls_authority, "the authority of the node's certificate, PEM", "SLUICE_TLS_CA");
  add("--tls-cert", files.tls_certificate, "client certificate, PEM", "SLUICE_TLS_CERT");
  add("--tls-key", files.tls_key, "the client certificate's private key, PEM", "SLUICE_TLS_KEY");
}

void add_instance_argument(CLI::App* command, NodeArguments& arguments) {
  command->add_option("INSTANCE", arguments.instance, "the same as --instance");
}

void when_selected(CLI::App* command, Command& selected, Command run) {
  command->callback([&selected, run = std::move(run)] { selected = run; });
}

int report_failure(const Error& error) {
  print_error(error.message);
  return error.code == Errc::unavailable ? kExitUnreachable : kExitFailure;
}

void add_key_option(CLI::App* command, std::string& key_file) {
  command->add_option("--backup-key-file", key_file, "the keys of an encrypted backup")
      ->envname("SLUICE_BACKUP_KEY_FILE")
      ->check([](const std::string& path) { return path.empty() ? "is empty" : ""; })
      ->type_name("FILE");
}

CLI::Option* add_timestamp_option(CLI::App* command, std::string& timestamp, const std::string& help) {
  const auto normalize_timestamp = [](std::string& text) {
    const Result<std::int64_t> time_ms = parse_time_phrase(text, system_clock().wall_ms());
    if (time_ms.has_value()) text = format_utc(*time_ms);
    return time_ms.has_value() ? std::string() : time_ms.error().message;
  };
  return command
      ->add_option("--timestamp", timestamp,
                   help + ", such as '10 minutes ago', 'yesterday 14:00' or 2026-12-24T10:00:00Z")
      ->type_name("TIME")
      ->transform(CLI::Validator(normalize_timestamp, ""));
}

}  // namespace sluice::cli
