#include "server/forwarding/halt_api.h"

#include <boost/json.hpp>

#include "storage/store.h"

namespace sluice::server {
namespace {

namespace json = boost::json;

}  // namespace

Result<net::ServerResponse> halt_request(HaltApi* halts, const net::ServerRequest& request) {
  const std::string database = request.parameter("database");
  const std::string id = request.parameter("id");
  TRY(storage::check_database_name(database));
  if (halts == nullptr)
    return make_error(Errc::invalid_argument,
                      "a halt needs write forwarding; start the nodes with --replica-writes forward, or run "
                      "the program on the primary (`sluice cluster run --promote`)");
  net::ServerResponse response;
  response.body = "{\"status\":\"ok\"}\n";
  if (request.method == "DELETE") {
    TRY(halts->end_halt(database, id));
    return response;
  }
  TRY_ASSIGN(const Halt halt, halts->halt(database, id));
  response.body = json::serialize(json::object{{"id", halt.id},
                                               {"epoch", halt.epoch.value()},
                                               {"txid", to_hex(halt.pos.txid.value())},
                                               {"checksum", to_hex(halt.pos.checksum.value())},
                                               {"ttl_ms", halt.ttl_ms}}) +
                  "\n";
  return response;
}

Result<Halt> parse_halt(std::string_view text) {
  try {
    const json::value value = json::parse(json::string_view(text.data(), text.size()));
    const json::object& o = value.as_object();
    const auto hex = [](const json::value& v) { return parse_hex(std::string_view(v.as_string())).value(); };
    Halt halt;
    halt.id = o.at("id").as_string();
    halt.epoch = Epoch(o.at("epoch").to_number<std::uint64_t>());
    halt.pos = {Txid(hex(o.at("txid"))), Checksum(hex(o.at("checksum")))};
    halt.ttl_ms = o.at("ttl_ms").to_number<int>();
    return halt;
  } catch (const std::exception& e) {
    return make_error(Errc::protocol, std::string("invalid halt lock response: ") + e.what());
  }
}

}  // namespace sluice::server
