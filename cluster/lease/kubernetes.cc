#include "cluster/lease/kubernetes.h"

#include <algorithm>
#include <atomic>
#include <limits>
#include <utility>

#include "base/log.h"
#include "net/bucket/credentials.h"
#include "net/http_client.h"
#include "net/json_text.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;
using std::chrono::seconds;

constexpr std::string_view kAnnotation = "sluice/document";
constexpr std::string_view kAnnotationPointer = "/metadata/annotations/sluice~1document";
constexpr std::size_t kLongestReason = 300;

/// 2026-01-31T12:34:56.000000Z, which Kubernetes calls MicroTime.
std::string micro_time(std::int64_t wall_ms) {
  std::string time = format_utc(wall_ms);
  return time.insert(time.size() - 1, "000");
}

/// The API server's failure message, the only part of a response that errors quote.
std::string reason_of(const std::string& body) {
  return net::json_text(net::parse_json(body), "/message").substr(0, kLongestReason);
}

/// Extracts the text and version from a Lease object.
Result<Document> document_of(const json::value& object) {
  Document document{net::json_text(object, kAnnotationPointer),
                    net::json_text(object, "/metadata/resourceVersion")};
  // The outcome of a write is then unknown until the next read.
  if (document.version.empty())
    return make_error(Errc::unavailable, "the Kubernetes API server returned an object that is not a Lease");
  return document;
}

/// A file's content without white space around it.
Result<std::string> read_credential(const std::string& path) {
  TRY_ASSIGN(std::string text, net::read_trimmed(path));
  if (text.empty()) return make_error(Errc::invalid_argument, path + " is empty");
  return text;
}

class KubernetesStore final : public DocumentStore {
 public:
  KubernetesStore(KubernetesLeaseOptions options, std::unique_ptr<net::HttpClient> http)
      : options_(std::move(options)), http_(std::move(http)) {
    leases_ = options_.url + "/apis/coordination.k8s.io/v1/namespaces/" + options_.kube_namespace + "/leases";
  }

  Result<Document> read(DocumentName name, MonotonicTime deadline) override {
    TRY_ASSIGN(net::HttpRequest request, make_request("GET", leases_ + "/" + object_name(name)));
    TRY_ASSIGN(const net::HttpResponse response, http_->send(request, deadline));
    if (response.status == 404) return Document{};
    if (response.status != 200) return refusal(response, "read");
    return document_of(net::parse_json(response.body));
  }

  Result<std::string> write(DocumentName name, const Document& document, const LeaseView* view,
                            MonotonicTime deadline) override {
    const bool creates = document.version.empty();
    json::object metadata{{"annotations", {{kAnnotation, document.text}}}};
    if (creates)
      metadata["name"] = object_name(name);
    else
      metadata["resourceVersion"] = document.version;  // makes the patch a compare-and-swap
    json::object body{
        {"apiVersion", "coordination.k8s.io/v1"}, {"kind", "Lease"}, {"metadata", std::move(metadata)}};
    if (view != nullptr) body["spec"] = spec_of(*view);

    // A merge patch preserves the labels, annotations and owners that other clients added.
    TRY_ASSIGN(net::HttpRequest request, creates ? make_request("POST", leases_)
                                                 : make_request("PATCH", leases_ + "/" + object_name(name)));
    request.headers.push_back(creates ? "Content-Type: application/json"
                                      : "Content-Type: application/merge-patch+json");
    request.body = json::serialize(body);
    TRY_ASSIGN(const net::HttpResponse response, http_->send(request, deadline));
    if (response.status == 409 || (response.status == 404 && !creates))
      return make_error(Errc::busy, "the Lease " + object_name(name) + " was changed by another node");
    if (response.status != 200 && response.status != 201)
      return refusal(response, creates ? "create" : "patch");
    TRY_ASSIGN(Document written, document_of(net::parse_json(response.body)));
    if (view != nullptr && !view->holder.empty() && !options_.primary_service.empty()) {
      const Result<void> pointed = point_service(std::min(deadline, deadline_in(seconds(1))));
      if (pointed.has_value()) service_failed_ = false;
      if (pointed.has_error() && !service_failed_.exchange(true))
        LOG_WARN("cannot point the Service {} at this node: {}", options_.primary_service,
                 pointed.error().message);
    }
    return std::move(written.version);
  }

  Result<void> watch(const std::function<bool(const Document&)>& seen, MonotonicTime deadline) override {
    const auto left = std::chrono::ceil<seconds>(deadline - monotonic_now()).count();
    // Without a resourceVersion the watch starts from the current object. With one, the API server returns
    // 410 if the last change predates its history, as happens with a free lease.
    TRY_ASSIGN(const net::HttpRequest request,
               make_request("GET", leases_ + "?watch=true&fieldSelector=metadata.name%3D" + options_.name +
                                       "&timeoutSeconds=" + std::to_string(std::max<std::int64_t>(left, 1))));
    return http_->stream(request, deadline, [&seen](std::string_view line) {
      const json::value event = net::parse_json(line);
      const std::string type = net::json_text(event, "/type");
      if (type == "BOOKMARK") return true;
      if (type == "DELETED") return seen(Document{});
      if (type != "ADDED" && type != "MODIFIED") return false;  // ERROR: 410 Gone, …
      const json::value* const object = event.as_object().if_contains("object");
      const auto document = document_of(object != nullptr ? *object : json::value());
      return document.has_value() && seen(*document);
    });
  }

  void cancel() override { http_->cancel(); }

 private:
  // Every renewal repeats this, which corrects a late request of the previous holder.
  Result<void> point_service(MonotonicTime deadline) {
    TRY_ASSIGN(
        net::HttpRequest request,
        make_request("PATCH", options_.url + "/apis/discovery.k8s.io/v1/namespaces/" +
                                  options_.kube_namespace + "/endpointslices/" + options_.primary_service));
    request.headers.emplace_back("Content-Type: application/merge-patch+json");
    const json::object endpoint{{"addresses", json::array{options_.address}},
                                {"conditions", json::object{{"ready", true}}}};
    request.body = json::serialize(json::object{{"endpoints", json::array{endpoint}}});
    TRY_ASSIGN(const net::HttpResponse response, http_->send(request, deadline));
    if (response.status == 200) return {};
    return make_error(Errc::unavailable, reason_of(response.body));
  }

  std::string object_name(DocumentName name) const {
    return name == DocumentName::lease ? options_.name : options_.name + "-record";
  }

  static json::object spec_of(const LeaseView& view) {
    const std::string now = micro_time(system_clock().wall_ms());
    json::object spec{{"holderIdentity", view.holder},
                      {"leaseDurationSeconds", std::chrono::ceil<seconds>(view.ttl).count()},
                      {"renewTime", now}};
    if (view.begins) {
      spec["acquireTime"] = now;
      spec["leaseTransitions"] =
          std::min<std::uint64_t>(view.epoch.value(), std::numeric_limits<std::int32_t>::max());
    }
    return spec;
  }

  Result<net::HttpRequest> make_request(std::string method, std::string url) const {
    net::HttpRequest request;
    request.method = std::move(method);
    request.url = std::move(url);
    request.headers = {"Accept: application/json", "User-Agent: sluice"};
    if (!options_.token_file.empty()) {
      auto token = read_credential(options_.token_file);
      // The file may be missing only briefly.
      if (token.has_error()) return make_error(Errc::unavailable, std::move(token.error().message));
      request.headers.push_back("Authorization: Bearer " + *token);
    }
    return request;
  }

  Error refusal(const net::HttpResponse& response, const std::string& verb) const {
    const int status = response.status;
    std::string message = "the Kubernetes API server answered " + std::to_string(status);
    if (const std::string reason = reason_of(response.body); !reason.empty()) message += ": " + reason;
    if (status == 429 || status >= 500) return make_error(Errc::unavailable, std::move(message));
    if (status == 401) {
      message += options_.token_file.empty() ? "; configure a token or a client certificate"
                                             : "; the token in " + options_.token_file + " was rejected";
      return make_error(Errc::unavailable, std::move(message));  // the token may be rotated soon
    }
    if (status == 403)
      message += "; this node needs a role that may " + verb + " Leases (see deploy/helm/sluice)";
    return make_error(Errc::invalid_argument, std::move(message));
  }

  const KubernetesLeaseOptions options_;
  const std::unique_ptr<net::HttpClient> http_;
  std::string leases_;  ///< URL of the collection
  std::atomic<bool> service_failed_{false};
};

bool is_object_name(const std::string& name, std::size_t longest) {
  const auto inner = [](char c) {
    return (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '.';
  };
  const auto outer = [&inner](char c) { return inner(c) && c != '-' && c != '.'; };
  return !name.empty() && name.size() <= longest && outer(name.front()) && outer(name.back()) &&
         std::all_of(name.begin(), name.end(), inner);
}

/// Fills in defaults from the pod's environment and service account.
Result<void> complete(KubernetesLeaseOptions& options) {
  if (options.url.empty()) {
    std::string host = net::environment("KUBERNETES_SERVICE_HOST");
    if (host.empty())
      return make_error(Errc::invalid_argument,
                        "not running in a Kubernetes pod (KUBERNETES_SERVICE_HOST is not set); configure the "
                        "URL of the API server");
    if (host.find(':') != std::string::npos) host = "[" + host + "]";
    const std::string port = net::environment("KUBERNETES_SERVICE_PORT");
    options.url = "https://" + host + ":" + (port.empty() ? "443" : port);
    if (options.token_file.empty()) options.token_file = options.service_account_dir + "/token";
    if (options.ca_file.empty()) options.ca_file = options.service_account_dir + "/ca.crt";
  }
  while (options.url.ends_with('/')) options.url.pop_back();
  if (options.address.empty()) options.address = net::environment("POD_IP");
  if (options.address.empty() && !options.primary_service.empty())
    return make_error(Errc::invalid_argument,
                      "--kubernetes-primary-service needs the environment variable POD_IP (status.podIP)");
  if (options.kube_namespace.empty()) {
    auto name = read_credential(options.service_account_dir + "/namespace");
    if (name.has_error())
      return make_error(Errc::invalid_argument, "the lease needs the name of its Kubernetes namespace (" +
                                                    name.error().message + ")");
    options.kube_namespace = std::move(*name);
  }
  return {};
}

}  // namespace

Result<std::unique_ptr<Leaser>> make_kubernetes_leaser(KubernetesLeaseOptions options) {
  TRY(complete(options));
  constexpr std::size_t kLongestName = 253 - std::string_view("-record").size();
  if (!is_object_name(options.name, kLongestName) || !is_object_name(options.kube_namespace, 63))
    return make_error(Errc::invalid_argument,
                      "the names of a Kubernetes Lease and its namespace may contain only lower-case "
                      "letters, digits, '-' and '.'");
  const auto connect = [&]() -> Result<std::unique_ptr<DocumentStore>> {
    net::HttpClientOptions connection;
    connection.ca_file = options.ca_file;
    connection.cert_file = options.cert_file;
    connection.key_file = options.key_file;
    TRY_ASSIGN(auto http, net::HttpClient::create(std::move(connection)));
    return std::unique_ptr<DocumentStore>(std::make_unique<KubernetesStore>(options, std::move(http)));
  };
  return make_document_leaser(connect, options);
}

}  // namespace sluice::cluster
