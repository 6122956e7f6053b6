// The table Errc -> HTTP status, and the JSON body of an error.
#include <algorithm>
#include <boost/json.hpp>

#include "base/utf8.h"
#include "net/http_server.h"

namespace sluice::net {

constexpr std::size_t kMaxErrorHeader = 400;

unsigned http_status(Errc code) {
  switch (code) {
    case Errc::invalid_argument:
      return 400;
    case Errc::not_found:
      return 404;
    case Errc::exists:
    case Errc::busy:
    case Errc::in_use:
      return 409;
    case Errc::too_large:
      return 413;
    case Errc::corrupt:
      return 422;
    case Errc::io:
    case Errc::position:
    case Errc::protocol:
    case Errc::stale_epoch:
    case Errc::internal:
      return 500;
    case Errc::unsupported:
      return 501;
    case Errc::read_only:
    case Errc::cancelled:
    case Errc::unavailable:
      return 503;
    case Errc::deadline:
      return 504;
    case Errc::no_space:
      return 507;
  }
  return 500;
}

ServerResponse error_response(unsigned status, std::string_view code, std::string_view message) {
  ServerResponse response;
  response.status = status;
  const boost::json::object body{{"code", code}, {"message", clean_utf8(message)}};
  response.body = boost::json::serialize(body) + "\n";
  std::string& header = response.headers["Sluice-Error"] = message.substr(0, kMaxErrorHeader);
  std::replace_if(header.begin(), header.end(), [](char c) { return c < ' ' || c > '~'; }, '?');
  return response;
}

ServerResponse error_response(const Error& error) {
  return error_response(http_status(error.code), errc_name(error.code), error.message);
}

}  // namespace sluice::net
