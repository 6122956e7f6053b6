#include "backup/archive/heartbeat.h"

#include <sstream>

#include "backup/archive/archive.h"
#include "backup/store/location.h"
#include "net/url/url.h"
#include "storage/ltx/checksum.h"
#include "storage/types/database_name.h"

namespace sluice::backup {

namespace {

constexpr std::size_t kCrcLineBytes = 17;

std::string crc_line(std::string_view text) {
  return to_hex(ltx::crc64(as_bytes(text))) + "\n";
}

/// ObjectStore::get() would list the object first, and a primary can replace it between the two requests.
Result<Bytes> read_heartbeat_object(ObjectStore& store) {
  constexpr std::size_t kUsualBytes = 256u << 10;
  Bytes bytes(kUsualBytes);
  TRY_ASSIGN(std::size_t size, store.read_some(heartbeat_key(), 0, bytes));
  if (size == bytes.size()) {
    bytes.resize(ObjectStore::kMaxReadBytes);
    TRY_ASSIGN(size, store.read_some(heartbeat_key(), 0, bytes));
  }
  bytes.resize(size);
  return bytes;
}

std::optional<Heartbeat> parse_heartbeat(std::string_view text) {
  constexpr std::int64_t kLargest = std::int64_t{1} << 48;  // keeps sums of the numbers from overflowing
  const std::string_view body = text.substr(0, text.size() - std::min(text.size(), kCrcLineBytes));
  if (text.substr(body.size()) != crc_line(body)) return std::nullopt;
  std::istringstream fields{std::string(body)};
  Heartbeat heartbeat;
  for (std::int64_t* const number : {&heartbeat.time_ms, &heartbeat.interval_ms, &heartbeat.lag_ms})
    if (!(fields >> *number) || *number < 0 || *number > kLargest) return std::nullopt;
  for (std::string kind, rest; fields >> kind && fields.ignore() && std::getline(fields, rest);) {
    if (BarrierToken& token = heartbeat.barrier; kind == "barrier")
      if (!(std::istringstream(rest) >> token.watermark.epoch >> token.epoch_id >> token.watermark.time_us))
        token = {};
    const auto end = parse_hex(rest.substr(0, 16));
    if (kind == "files" && end) heartbeat.inventory[""] = *end;
    if (kind != "database" || !end || rest.size() <= 17) continue;
    const auto name = net::percent_decode(rest.substr(17));
    if (name.has_value() && storage::check_database_name(*name).has_value())
      heartbeat.inventory[*name] = *end;
  }
  return heartbeat;
}

}  // namespace

Result<void> write_heartbeat(ObjectStore& store, const Heartbeat& heartbeat) {
  std::string text = fmt::format("{} {} {}\n", heartbeat.time_ms, heartbeat.interval_ms, heartbeat.lag_ms);
  for (const auto& [name, end] : heartbeat.inventory)
    text += name.empty() ? fmt::format("files {}\n", to_hex(end))
                         : fmt::format("database {} {}\n", to_hex(end), key_of_name(name));
  if (const auto& [watermark, epoch_id] = heartbeat.barrier; watermark.epoch != 0)
    text += fmt::format("barrier {} {} {}\n", watermark.epoch, epoch_id, watermark.time_us);
  text += crc_line(text);
  return store.put(heartbeat_key(), as_bytes(text), heartbeat.time_ms, IfExists::replace);
}

Result<std::optional<Heartbeat>> read_heartbeat(ObjectStore& store) {
  TRY_ASSIGN(const std::optional<Bytes> bytes, if_intact(read_heartbeat_object(store)));
  return bytes ? parse_heartbeat(as_text(*bytes)) : std::nullopt;
}

Result<Inventory> read_inventory(ObjectStore& store) {
  const auto heartbeat = read_heartbeat(store);
  // A heartbeat alone does not make its key necessary. A key that the data needs fails the reads of the data.
  if (heartbeat.has_error() && is_missing_key(heartbeat.error())) return Inventory();
  TRY(heartbeat);
  return *heartbeat ? (*heartbeat)->inventory : Inventory();
}

}  // namespace sluice::backup
