#include "cluster/lease/consul.h"

#include <fmt/format.h>

#include <algorithm>
#include <boost/json.hpp>

#include "base/bytes.h"
#include "net/bucket/signature.h"
#include "net/http_client.h"
#include "net/url/url.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;

struct ConsulAddress {
  std::string origin;
  std::string token;
  std::string key;  ///< with the URL's prefix
};

class ConsulStore final : public DocumentStore {
 public:
  ConsulStore(ConsulAddress address, std::unique_ptr<net::HttpClient> http)
      : address_(std::move(address)), http_(std::move(http)) {}

  Result<Document> read(DocumentName name, MonotonicTime deadline) override {
    TRY_ASSIGN(const net::HttpResponse response, send("GET", read_path(name), "", deadline));
    return parse_key(response);
  }

  // A transaction, because a plain PUT does not return the new index.
  Result<std::string> write(DocumentName name, const Document& document, const LeaseView*,
                            MonotonicTime deadline) override {
    const json::object operation{{"Verb", "cas"},
                                 {"Key", key_of(name)},
                                 {"Value", net::base64(document.text)},
                                 {"Index", parse_integer<std::uint64_t>(document.version).value_or(0)}};
    const std::string body = json::serialize(json::array{json::object{{"KV", operation}}});
    TRY_ASSIGN(const net::HttpResponse response, send("PUT", "txn", body, deadline));
    if (response.status == 409 && response.body.find("Permission denied") != std::string::npos)
      return denied("Consul refuses the write");
    if (response.status == 409) return make_error(Errc::busy, "the Consul key was changed by another node");
    return field(response, "/Results/0/KV/ModifyIndex");
  }

  Result<void> watch(const std::function<bool(const Document&)>& seen, MonotonicTime deadline) override {
    for (std::uint64_t index = 0;;) {
      const auto wait = std::chrono::ceil<std::chrono::milliseconds>(deadline - monotonic_now());
      if (wait.count() <= 0) return {};
      const std::string path =
          fmt::format("{}&index={}&wait={}ms", read_path(DocumentName::lease), index, wait.count());
      TRY_ASSIGN(net::HttpResponse response, send("GET", path, "", deadline));
      TRY_ASSIGN(const Document document, parse_key(response));
      const auto next = parse_integer<std::uint64_t>(response.headers["x-consul-index"]).value_or(0);
      if (!seen(document) || next <= index) return {};
      index = next;
    }
  }

  void cancel() override { http_->cancel(); }

 private:
  std::string key_of(DocumentName name) const {
    return address_.key + (name == DocumentName::lease ? "" : "/record");
  }
  std::string read_path(DocumentName name) const {
    return "kv/" + net::percent_encode(key_of(name), "/") + "?consistent";
  }

  /// The response has the status 200, 404 or 409.
  Result<net::HttpResponse> send(const char* method, const std::string& path, const std::string& body,
                                 MonotonicTime deadline) {
    net::HttpRequest request{method, address_.origin + "/v1/" + path, {}, body};
    if (!address_.token.empty()) request.headers.push_back("X-Consul-Token: " + address_.token);
    TRY_ASSIGN(net::HttpResponse response, http_->send(request, deadline));
    if (response.status == 404 && !response.headers.contains("x-consul-index")) return not_consul();
    if (response.status == 200 || response.status == 404 || response.status == 409) return response;
    const std::string what = fmt::format("Consul at {} answers {}: {}", address_.origin, response.status,
                                         response.body.substr(0, 300));
    if (response.status == 403) return denied(what);
    return make_error(response.status == 400 ? Errc::invalid_argument : Errc::unavailable, what);
  }

  Result<Document> parse_key(const net::HttpResponse& response) const {
    if (response.status == 404) return Document{};
    TRY_ASSIGN(std::string version, field(response, "/0/ModifyIndex"));
    TRY_ASSIGN(const std::string value, field(response, "/0/Value"));
    std::optional<std::string> text = net::from_base64(value);
    if (!text) return not_consul();
    return Document{std::move(*text), std::move(version)};
  }

  /// The string or number at a JSON pointer into the body; empty for null.
  Result<std::string> field(const net::HttpResponse& response, std::string_view pointer) const {
    boost::system::error_code error;
    const json::value root = json::parse(response.body, error);
    const json::value* const value = error ? nullptr : root.find_pointer(pointer, error);
    if (value == nullptr) return not_consul();
    if (value->is_null()) return std::string();
    return value->is_string() ? std::string(value->get_string()) : json::serialize(*value);
  }

  Error not_consul() const {
    return make_error(Errc::protocol, address_.origin + " does not answer like Consul; check --consul");
  }
  Error denied(const std::string& what) const {
    return make_error(
        Errc::invalid_argument,
        what + "; give CONSUL_HTTP_TOKEN or the URL a token with key:write on the prefix " + address_.key);
  }

  const ConsulAddress address_;
  const std::unique_ptr<net::HttpClient> http_;
};

Result<ConsulAddress> consul_address(const ConsulLeaseOptions& options) {
  const auto url = net::parse_url(options.url);
  if (!url) return with_context("the Consul URL", url.error());
  if (options.url.find_first_of("?#") != std::string::npos)
    return make_error(Errc::invalid_argument, "the Consul URL has a query or fragment; remove it");
  if (options.key.empty() || options.key.starts_with('/') || options.key.ends_with('/'))
    return make_error(Errc::invalid_argument, "the Consul key must not be empty, nor begin or end with '/'");
  ConsulAddress address{url->origin(), options.token, options.key};
  if (const std::size_t last = url->path.find_last_not_of('/'); last != std::string::npos)
    address.key = url->path.substr(1, last) + '/' + options.key;
  if (!url->password.empty()) {
    TRY_ASSIGN(address.token, net::percent_decode(url->password));
  }
  return address;
}

}  // namespace

Result<std::unique_ptr<Leaser>> make_consul_leaser(ConsulLeaseOptions options) {
  TRY_ASSIGN(const ConsulAddress address, consul_address(options));
  const auto connect = [&]() -> Result<std::unique_ptr<DocumentStore>> {
    net::HttpClientOptions connection;
    connection.ca_file = options.ca_file;
    connection.cert_file = options.cert_file;
    connection.key_file = options.key_file;
    TRY_ASSIGN(auto http, net::HttpClient::create(std::move(connection)));
    return std::unique_ptr<DocumentStore>(std::make_unique<ConsulStore>(address, std::move(http)));
  };
  return make_document_leaser(connect, options);
}

}  // namespace sluice::cluster
