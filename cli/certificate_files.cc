#include "cli/certificate_files.h"

#include <sys/stat.h>

#include "base/os.h"
#include "host/files.h"

namespace sluice::cli {

Result<void> write_key_pair(const std::string& base, const net::KeyPair& pair) {
  TRY(host::write_text_file(base + ".key", pair.key, 0600));
  return host::write_text_file(base + ".pem", pair.certificate, 0644);
}

Result<std::optional<net::KeyPair>> read_authority(const std::string& base) {
  FileSystem& fs = real_file_system();
  TRY_ASSIGN(const bool has_certificate, fs.exists(base + ".pem"));
  TRY_ASSIGN(const bool has_key, fs.exists(base + ".key"));
  if (!has_certificate && !has_key) return std::optional<net::KeyPair>();
  if (!has_certificate || !has_key)
    return make_error(Errc::not_found, base + (has_key ? ".pem" : ".key") +
                                           " is missing; run the command in the directory that has the whole "
                                           "authority, or in a new one");
  TRY_ASSIGN(const std::string certificate, read_text_file(base + ".pem"));
  TRY_ASSIGN(const std::string key, read_text_file(base + ".key"));
  return std::optional(net::KeyPair{certificate, key});
}

net::CertificateRequest certificate_request(std::string name, std::vector<std::string> hosts,
                                            const Grant& grant, int days) {
  if (!hosts.empty()) hosts.insert(hosts.end(), {"localhost", "127.0.0.1", "::1"});
  return {std::move(name), std::move(hosts), grant_uris(grant), days};
}

Result<std::string> random_token() {
  std::array<unsigned char, 24> secret{};
  if (::getentropy(secret.data(), secret.size()) != 0) return errno_error("getentropy", errno);
  return fmt::format("{:02x}", fmt::join(secret, ""));
}

}  // namespace sluice::cli
