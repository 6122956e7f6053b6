// Passes the requests of a FakeHttpServer to a real server, so that tests can inject faults in front of it.
#pragma once

#include "net/http_client.h"
#include "tests/support/fake_http_server.h"

namespace sluice::cluster {

/// Returns the response of the server at `url`, or status 503. With `is_watch`, it relays the lines of an
/// endless response. Thread-safe.
testing::FakeResponse relay(const testing::FakeRequest& request, const std::string& url, bool is_watch,
                            const net::HttpClientOptions& options = {});

}  // namespace sluice::cluster
