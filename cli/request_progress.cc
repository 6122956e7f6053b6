#include "cli/request_progress.h"

#include <fmt/format.h>
#include <unistd.h>

#include <boost/json.hpp>

namespace sluice::cli {
namespace {

constexpr auto kProgressInterval = std::chrono::milliseconds(100);

/// Returns nullopt between the node's steps, and after any error, which the request itself reports.
std::optional<Progress> ask_for_progress(const ApiClient& client, const std::string& id) {
  const auto reply = expect_ok(client.get("/v1/progress/" + id));
  if (reply.has_error()) return std::nullopt;
  try {
    const boost::json::value body = boost::json::parse(reply->body);
    return Progress{std::string(body.at("step").as_string()),
                    body.at("done_bytes").to_number<std::uint64_t>(),
                    body.at("total_bytes").to_number<std::uint64_t>()};
  } catch (const std::exception&) {
    return std::nullopt;
  }
}

}  // namespace

RequestProgress::RequestProgress(const ApiClient& client, std::string label)
    : client_(client),
      id_(fmt::format("{}-{}", ::getpid(), monotonic_now().time_since_epoch().count())),
      bar_(std::move(label)) {
  if (bar_.is_visible()) poller_.schedule("", deadline_in(kProgressInterval));
}

ApiClient::TransferProgress RequestProgress::transfer(std::string step) {
  return [this, step = std::move(step)](std::uint64_t done, std::uint64_t total) {
    bar_.show({step, done, total});
  };
}

void RequestProgress::poll() {
  if (const auto progress = ask_for_progress(client_, id_)) bar_.show(*progress);
  poller_.schedule("", deadline_in(kProgressInterval));
}

}  // namespace sluice::cli
