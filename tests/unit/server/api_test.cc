#include "server/api/api.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "server/access/access_control.h"

namespace sluice::server {
namespace {

using ::testing::HasSubstr;

net::ServerRequest request(const std::string& method, std::vector<std::string> path) {
  net::ServerRequest r;
  r.method = method;
  r.path = std::move(path);
  return r;
}

ApiContext primary() {
  ApiContext c;
  c.role = storage::Role::primary;
  c.status = [] {
    NodeStatus s;
    s.role = storage::Role::primary;
    return s;
  };
  c.accept_tunnel = [](net::Transport, bool) {};
  return c;
}

ApiContext replica(bool connected, bool synced) {
  ApiContext c;
  c.role = storage::Role::replica;
  c.primary_url = "http://p:20202";
  c.status = [connected, synced] {
    NodeStatus s;
    s.role = storage::Role::replica;
    s.primary_url = "http://p:20202";
    s.subscriber.emplace();
    s.subscriber->connected = connected;
    s.subscriber->synced = synced;
    s.subscriber->last_error = connected ? "" : "connection refused";
    return s;
  };
  return c;
}

unsigned status_of(Api& api, const net::ServerRequest& r) {
  const net::Route route = api.route(r, {});
  return route.kind == net::RouteKind::reply ? route.error.status : 200;
}

TEST(ApiRoutes, ClassifiesRoutes) {
  Api api(primary());
  EXPECT_EQ(api.route(request("GET", {"v1", "status"}), {}).kind, net::RouteKind::quick);
  EXPECT_EQ(api.route(request("GET", {"metrics"}), {}).kind, net::RouteKind::quick);
  EXPECT_EQ(api.route(request("GET", {"v1", "proxy"}), {}).kind, net::RouteKind::upgrade);
  EXPECT_EQ(api.route(request("POST", {"v1", "promote"}), {}).kind, net::RouteKind::slow);
  EXPECT_EQ(api.route(request("POST", {"v1", "promise"}), {}).kind, net::RouteKind::urgent);
  EXPECT_EQ(api.route(request("GET", {"v1", "databases", "a/b.db", "export"}), {}).kind,
            net::RouteKind::slow);
  EXPECT_EQ(api.route(request("POST", {"v1", "databases", "a.db", "import"}), {}).kind,
            net::RouteKind::upload);
  EXPECT_EQ(api.route(request("POST", {"v1", "databases", "a.db", "verify"}), {}).kind, net::RouteKind::slow);
  EXPECT_EQ(api.route(request("GET", {"v1", "databases", "a.db", "log"}), {}).kind, net::RouteKind::quick);
  EXPECT_EQ(api.route(request("GET", {"v1", "databases", "a.db", "log", "1.ltx"}), {}).kind,
            net::RouteKind::slow);
}

TEST(ApiPromotion, RecognizesForwardedRequest) {
  ApiContext context = replica(true, true);
  std::vector<bool> seen;
  context.promote = [&](const std::string&, bool, bool passed_on) -> Result<void> {
    seen.push_back(passed_on);
    return {};
  };
  Api api(std::move(context));
  net::ServerRequest promote = request("POST", {"v1", "promote"});
  EXPECT_EQ(api.handle(promote).status, 200u);
  promote.query["passed-on"] = "1";
  EXPECT_EQ(api.handle(promote).status, 200u);
  EXPECT_EQ(seen, (std::vector<bool>{false, true}));
}

TEST(ApiRoutes, UnknownAddressesAndMethods) {
  Api api(primary());
  EXPECT_EQ(status_of(api, request("GET", {})), 200u) << "the status page";
  EXPECT_EQ(status_of(api, request("GET", {"index.html"})), 404u);
  EXPECT_EQ(status_of(api, request("GET", {"v1"})), 404u);
  EXPECT_EQ(status_of(api, request("GET", {"v2", "status"})), 404u);
  EXPECT_EQ(status_of(api, request("GET", {"v1", "databases"})), 404u);
  EXPECT_EQ(status_of(api, request("GET", {"v1", "databases", "a.db", "explode"})), 404u);
  EXPECT_EQ(status_of(api, request("GET", {"v1", "databases", "a.db", "export", "x"})), 404u);
  EXPECT_EQ(status_of(api, request("POST", {"v1", "status"})), 405u);
  EXPECT_EQ(status_of(api, request("GET", {"v1", "databases", "a.db", "import"})), 405u);
  EXPECT_EQ(api.route(request("PUT", {"metrics"}), {}).error.headers.at("Allow"), "GET");
}

TEST(ApiRoutes, ReplicaSendsWritersToThePrimary) {
  Api api(replica(true, true));
  const net::Route route = api.route(request("POST", {"v1", "databases", "a.db", "import"}), {});
  ASSERT_EQ(route.kind, net::RouteKind::reply);
  EXPECT_EQ(route.error.status, 503u);
  EXPECT_THAT(route.error.body, HasSubstr(R"("primary_url":"http://p:20202")"));
}

TEST(ApiRoutes, ImportRejectsReservedAndInvalidNames) {
  Api api(primary());
  for (const std::string name : {"a.db-wal", "a.db-shm", "a.db-journal", ".primary", ".lag", "../a.db",
                                 "/etc/passwd", "a//b", "", "."}) {
    EXPECT_EQ(status_of(api, request("POST", {"v1", "databases", name, "import"})), 400u) << name;
  }
  EXPECT_EQ(status_of(api, request("POST", {"v1", "databases", std::string("a\0b", 3), "import"})), 400u);
  EXPECT_EQ(status_of(api, request("POST", {"v1", "databases", "tenants/wal", "import"})), 200u);
}

TEST(ApiReady, RequiresSyncedNode) {
  Api p(primary());
  EXPECT_EQ(p.handle(request("GET", {"v1", "ready"})).status, 200u);
  Api synced(replica(true, true));
  EXPECT_EQ(synced.handle(request("GET", {"v1", "ready"})).status, 200u);
  Api behind(replica(true, false));
  EXPECT_EQ(behind.handle(request("GET", {"v1", "ready"})).status, 503u);
  Api away(replica(false, true));
  const net::ServerResponse response = away.handle(request("GET", {"v1", "ready"}));
  EXPECT_EQ(response.status, 503u);
  EXPECT_THAT(response.body, HasSubstr("connection refused"));
  EXPECT_EQ(away.handle(request("GET", {"v1", "health"})).status, 200u);
}

TEST(ApiErrors, EveryCodeHasAStatus) {
  EXPECT_EQ(net::http_status(Errc::not_found), 404u);
  EXPECT_EQ(net::http_status(Errc::invalid_argument), 400u);
  EXPECT_EQ(net::http_status(Errc::busy), 409u);
  EXPECT_EQ(net::http_status(Errc::internal), 500u);
  EXPECT_THAT(net::error_response(make_error(Errc::not_found, "no \"x\"")).body,
              HasSubstr(R"("message":"no \"x\"")"));
  EXPECT_THAT(net::error_response(make_error(Errc::not_found, "no \xff")).body, HasSubstr("no \xef\xbf\xbd"));
}

TEST(ConstantTimeCompare, ComparesEntireStrings) {
  EXPECT_TRUE(equal_constant_time("secret", "secret"));
  EXPECT_FALSE(equal_constant_time("secret", "secreT"));
  EXPECT_FALSE(equal_constant_time("secret", "secretsecret"));
  EXPECT_FALSE(equal_constant_time("secretsecret", "secret"));
  EXPECT_FALSE(equal_constant_time("", "secret"));
  EXPECT_FALSE(equal_constant_time("secret", ""));
}

}  // namespace
}  // namespace sluice::server
