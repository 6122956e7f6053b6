#include "csi/kubernetes_api.h"

#include "base/log.h"
#include "net/bucket/credentials.h"
#include "net/json_text.h"
#include "net/url/url.h"

namespace sluice::csi {
namespace {

constexpr const char* kAuthorityFile = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
constexpr const char* kTokenFile = "/var/run/secrets/kubernetes.io/serviceaccount/token";

}  // namespace

Result<KubernetesApi> KubernetesApi::create() {
  std::string host = net::environment("KUBERNETES_SERVICE_HOST");
  if (host.empty())
    return make_error(Errc::unsupported, "not running in a pod (KUBERNETES_SERVICE_HOST is not set)");
  if (host.find(':') != std::string::npos) host = "[" + host + "]";
  net::HttpClientOptions options;
  options.ca_file = kAuthorityFile;
  options.max_body = std::size_t{256} << 20;
  KubernetesApi api;
  api.url_ = "https://" + host + ":" + net::environment_or("KUBERNETES_SERVICE_PORT", "443");
  TRY_ASSIGN(api.http_, net::HttpClient::create(std::move(options)));
  return api;
}

Result<net::HttpRequest> KubernetesApi::make_request(const std::string& path) const {
  TRY_ASSIGN(const std::string token, net::read_trimmed(kTokenFile));  // Kubernetes rotates it
  net::HttpRequest request;
  request.url = url_ + path;
  request.headers = {"Accept: application/json", "User-Agent: sluice-csi", "Authorization: Bearer " + token};
  return request;
}

Result<boost::json::value> KubernetesApi::call(const std::string& method, const std::string& path,
                                               const boost::json::object& body) const {
  TRY_ASSIGN(net::HttpRequest request, make_request(path));
  request.method = method;
  if (!body.empty()) request.body = boost::json::serialize(body);
  if (method == "PATCH") request.headers.emplace_back("Content-Type: application/strategic-merge-patch+json");
  TRY_ASSIGN(const net::HttpResponse response, http_->send(request, deadline_in(std::chrono::seconds(30))));
  boost::json::value answer = net::parse_json(response.body);
  if (response.status / 100 == 2 && answer.is_object()) return answer;
  const Errc code = response.status == 404   ? Errc::not_found
                    : response.status == 409 ? Errc::exists
                                             : Errc::unavailable;
  return make_error(code, fmt::format("the Kubernetes API server answered {} {} with {}: {}", method, path,
                                      response.status, net::json_text(answer, "/message")));
}

Result<boost::json::value> KubernetesApi::list(const std::string& path) const {
  constexpr int kPageItems = 50;  // an item can have 1.5 MiB
  boost::json::array items;
  for (std::string next;;) {
    TRY_ASSIGN(boost::json::value page, call("GET", fmt::format("{}?limit={}&continue={}", path, kPageItems,
                                                                net::percent_encode(next))));
    for (boost::json::value item : array_at(page, "/items")) {
      boost::json::object annotations;
      for (const auto& one : object_at(item, "/metadata/annotations"))
        if (one.key().starts_with("sluice")) annotations.insert(one);
      boost::json::object& metadata = item.at("metadata").as_object();
      metadata.erase("labels");
      metadata.erase("managedFields");
      metadata["annotations"] = std::move(annotations);
      items.push_back(std::move(item));
    }
    next = net::json_text(page, "/metadata/continue");
    if (next.empty())
      return boost::json::object{{"metadata", object_at(page, "/metadata")}, {"items", std::move(items)}};
  }
}

void KubernetesApi::wait_for_change(const std::string& path, const std::string& version,
                                    MonotonicTime deadline) const {
  if (const auto request = make_request(path + "?watch=true&resourceVersion=" + version); request.has_value())
    ignore_error(http_->stream(*request, deadline, [](std::string_view) { return false; }),
                 "the caller reads the collection next");
}

const boost::json::array& array_at(const boost::json::value& value, std::string_view path) {
  static const boost::json::array none;
  boost::system::error_code ignored;
  const boost::json::value* const found = value.find_pointer(path, ignored);
  return found != nullptr && found->is_array() ? found->get_array() : none;
}

const boost::json::object& object_at(const boost::json::value& value, std::string_view path) {
  static const boost::json::object none;
  boost::system::error_code ignored;
  const boost::json::value* const found = value.find_pointer(path, ignored);
  return found != nullptr && found->is_object() ? found->get_object() : none;
}

}  // namespace sluice::csi
