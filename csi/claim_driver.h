#pragma once

#include <boost/json.hpp>
#include <memory>

#include "csi/claim.h"
#include "csi/driver.h"
#include "net/http_client.h"

namespace sluice::csi {

/// Mounts the volumes of claims: it asks `sluice volumes serve` for a volume, and bind-mounts that into the
/// pod's directory. The service counts the users, by their target paths, so this class has no state.
class ClaimDriver final : public Driver {
 public:
  /// `pods`: see pod_directory(). `service` connects to the service's socket.
  ClaimDriver(std::string pods, std::unique_ptr<net::HttpClient> service)
      : pods_(std::move(pods)), service_(std::move(service)) {}

  const char* name() const override { return kClaimDriver; }
  bool reads_attributes() const override { return true; }
  /// Blocks until this machine has the volume's lease and data, but not beyond the kubelet's time limit.
  Result<void> publish(const Publication& volume) override;
  Result<void> unpublish(const std::string& handle, const std::string& path) override;

 private:
  /// Makes a call of Docker's volume protocol.
  Result<boost::json::value> call(const std::string& method, const boost::json::object& body,
                                  MonotonicTime deadline);

  const std::string pods_;
  const std::unique_ptr<net::HttpClient> service_;
};

}  // namespace sluice::csi
