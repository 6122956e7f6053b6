#include "cli/page_server.h"

#include <unistd.h>

#include "api/protection.h"
#include "cli/certificate_files.h"
#include "config/config.h"
#include "net/json_text.h"
#include "process/exit_code.h"
#include "server/access/access_control.h"
#include "server/page/status_page.h"

namespace sluice::cli {
namespace {

class MachinePage final : public net::HttpHandler {
 public:
  MachinePage(std::string token, std::function<std::vector<ClusterStatus>()> statuses)
      : token_(std::move(token)), statuses_(std::move(statuses)) {}

  net::Route route(const net::ServerRequest& request) override {
    using Path = std::vector<std::string>;
    const Path& path = request.path;
    if (path.empty() || path == Path{"status.css"} || path == Path{"status.js"})
      return {.response = server::page_file(path), .is_trusted = false};  // these files hold no data
    if (path != Path{"v1", "machine"} ||
        !server::equal_constant_time(request.authorization, "Bearer " + token_))
      return {.response = net::error_response(403, "forbidden",
                                              "Open the link that `sluice status --page` has printed last."),
              .is_trusted = false};
    return {net::RouteKind::remote, {}, [this](const net::ServerRequest&) {
              net::ServerResponse response;
              const std::vector<ClusterStatus> statuses = statuses_();
              boost::json::array instances;
              for (const ClusterStatus& one : statuses)
                instances.push_back(net::parse_json(cluster_json(one)));
              response.body = boost::json::serialize(
                  boost::json::object{{"summary", describe_protection(statuses)}, {"instances", instances}});
              return response;
            }};
  }

 private:
  const std::string token_;
  const std::function<std::vector<ClusterStatus>()> statuses_;
};

}  // namespace

Result<void> serve_page(std::function<std::vector<ClusterStatus>()> statuses) {
  constexpr std::uint16_t kUsualPort = 20200;  // so that a tunnel can stay in a user's SSH configuration
  TRY_ASSIGN(const std::string token, random_token());
  MachinePage page(token, std::move(statuses));
  net::HttpServerOptions options;
  options.listen = {"127.0.0.1", kUsualPort};
  auto bound = net::HttpServer::bind(options);
  options.listen.port = 0;
  TRY_ASSIGN(const auto http, bound.has_value() ? std::move(bound) : net::HttpServer::bind(options));
  http->serve(page);
  print_line(fmt::format("On your own computer, run:  ssh -N -L {0}:127.0.0.1:{0} {1}", http->port(),
                         machine_hostname()));
  print_line(fmt::format("Then open this link there:  http://127.0.0.1:{}/#{}", http->port(), token));
  print_line("The link works until you press Ctrl-C.");
  for (;;) ::pause();
}

}  // namespace sluice::cli
