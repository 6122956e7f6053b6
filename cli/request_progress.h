#pragma once

#include "api/api_client.h"
#include "base/scheduler.h"
#include "host/progress_bar.h"

namespace sluice::cli {

/// Shows the progress of one import, export or verification on a host::ProgressBar. It polls the node for the
/// steps that run there. Use it from one thread.
class RequestProgress {
 public:
  /// `client` must outlive this object.
  RequestProgress(const ApiClient& client, std::string label);

  /// The query parameter that makes the node publish the request's progress.
  std::string parameter() const { return "progress=" + id_; }
  /// A callback that shows the transfer of the request's or the response's body.
  ApiClient::TransferProgress transfer(std::string step);
  void show(const Progress& progress) { bar_.show(progress); }

 private:
  void poll();

  const ApiClient& client_;
  const std::string id_;
  host::ProgressBar bar_;
  Scheduler poller_{"progress", 1, [this](const std::string&) { poll(); }};
};

}  // namespace sluice::cli
