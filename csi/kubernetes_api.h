#pragma once

#include <boost/json.hpp>
#include <memory>
#include <string>

#include "net/http_client.h"

namespace sluice::csi {

/// Calls the Kubernetes API as the pod's service account. Paths start with a slash. Thread-safe.
class KubernetesApi {
 public:
  /// Does not contact the server. Errc::unsupported: this process is not in a pod.
  static Result<KubernetesApi> create();

  /// The body of a PATCH is a strategic merge patch. Errc::not_found: status 404. Errc::exists: status 409.
  Result<boost::json::value> call(const std::string& method, const std::string& path,
                                  const boost::json::object& body = {}) const;
  /// Reads the collection at `path` in pages. The items lack the metadata whose size a tenant chooses, except
  /// for the annotations that begin with "sluice".
  Result<boost::json::value> list(const std::string& path) const;
  /// Returns when the collection at `path` has changed since `version`, at `deadline`, or after an error.
  void wait_for_change(const std::string& path, const std::string& version, MonotonicTime deadline) const;

 private:
  Result<net::HttpRequest> make_request(const std::string& path) const;

  std::string url_;
  std::shared_ptr<net::HttpClient> http_;
};

/// The array or object at the JSON pointer `path`; empty if there is none.
const boost::json::array& array_at(const boost::json::value& value, std::string_view path);
const boost::json::object& object_at(const boost::json::value& value, std::string_view path);

}  // namespace sluice::csi
