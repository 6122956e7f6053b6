#include "config/secrets.h"

#include <algorithm>

#include "base/input_file.h"

namespace sluice {
namespace {

Result<std::string> read_secret(const std::string& path) {
  if (path.empty()) return std::string();
  Result<std::string> text = read_text_file(path);
  if (text.has_value()) return text;
  return make_error(Errc::invalid_argument, "cannot read a secret: " + text.error().message);
}

Result<std::string> read_token(const SecretFiles& files) {
  constexpr std::size_t kMaxTokenBytes = 4096;
  const std::string& path = files.token;
  TRY_ASSIGN(std::string token, path.empty() ? Result<std::string>(files.token_text) : read_secret(path));
  token.erase(token.find_last_not_of(" \t\r\n") + 1);
  if (token.empty() && !path.empty())
    return make_error(Errc::invalid_argument, "the token file " + path + " is empty");
  if (token.size() > kMaxTokenBytes ||
      std::any_of(token.begin(), token.end(), [](unsigned char c) { return c < ' '; }))
    return make_error(Errc::invalid_argument,
                      (path.empty() ? "SLUICE_TOKEN" : "the token file " + path) +
                          " must have one line of text; further tokens go in --access-file");
  return token;
}

}  // namespace

Result<Secrets> Secrets::load(const SecretFiles& files) {
  Secrets secrets;
  TRY_ASSIGN(secrets.own.token, read_token(files));
  TRY_ASSIGN(const std::string access, read_secret(files.access));
  auto accepted = parse_access_file(access);
  if (accepted.has_error()) return with_context(files.access, accepted.error());
  secrets.accepted = std::move(*accepted);
  if (!files.has_tls()) return secrets;
  secrets.own.is_tls_optional = files.is_tls_optional;
  net::TlsPem pem;
  TRY_ASSIGN(pem.certificate, read_secret(files.tls_certificate));
  TRY_ASSIGN(pem.key, read_secret(files.tls_key));
  TRY_ASSIGN(pem.authority, read_secret(files.tls_authority));
  if (pem.certificate.empty() && !files.tls_certificate.empty())
    return make_error(Errc::invalid_argument, "the certificate file " + files.tls_certificate + " is empty");
  TRY_ASSIGN(secrets.own.tls, net::TlsContext::create(std::move(pem)));
  return secrets;
}

std::string read_for_comparison(const SecretFiles& files) {
  std::string all;
  for (const std::string* path :
       {&files.token, &files.access, &files.tls_certificate, &files.tls_key, &files.tls_authority}) {
    const auto text = read_secret(*path);
    all.append(text ? *text : text.error().message).push_back('\0');
  }
  return all;
}

}  // namespace sluice
