#include "backup/owner/claim.h"

#include <sys/stat.h>

#include "backup/archive/heartbeat.h"
#include "backup/store/store_errors.h"
#include "proto/claim.pb.h"
#include "storage/boot.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kClaimCrcDigits = 16;

std::string claim_directory() {
  return kInternalDirectory + "owner/";
}

std::string claim_key(std::uint64_t number) {
  return claim_directory() + to_hex(number);
}

Result<std::set<std::uint64_t>> list_claims(ObjectStore& store) {
  TRY_ASSIGN(const auto objects, store.list(claim_directory(), ""));
  std::set<std::uint64_t> numbers;
  for (const ObjectInfo& object : objects)
    if (const auto number = parse_hex(object.key.substr(claim_directory().size()))) numbers.insert(*number);
  return numbers;
}

std::string encode_claim(const Claim& from) {
  owner::Claim to;
  to.set_node(from.node.value());
  to.set_cluster(from.cluster);
  to.set_epoch(from.epoch.value());
  to.set_epoch_id(from.epoch_id);
  to.set_is_elected(from.claimant.is_elected);
  to.set_lease(from.claimant.lease);
  to.set_host(from.claimant.host);
  to.set_process_space(from.process_space);
  to.set_process(from.claimant.process);
  to.set_heartbeat_interval_ms(from.claimant.heartbeat_interval_ms);
  to.set_is_released(from.is_released);
  to.mutable_former_clusters()->Add(from.former_clusters.begin(), from.former_clusters.end());
  const std::string body = to.SerializeAsString();
  return to_hex(ltx::crc64(as_bytes(body))) + body;
}

Claim decode_claim(std::uint64_t number, std::string_view text) {
  constexpr std::int64_t kLongestIntervalMs = std::int64_t{1} << 40;  // keeps durations from overflowing
  const std::string body(text.substr(std::min(text.size(), kClaimCrcDigits)));
  owner::Claim from;
  if (!text.starts_with(to_hex(ltx::crc64(as_bytes(body)))) || !from.ParseFromString(body)) return {number};
  return {number,
          NodeId(from.node()),
          {from.host(), from.process(),
           std::clamp<std::int64_t>(from.heartbeat_interval_ms(), 0, kLongestIntervalMs), from.is_elected(),
           from.lease()},
          from.process_space(),
          from.cluster(),
          Epoch(from.epoch()),
          from.epoch_id(),
          from.is_released(),
          {from.former_clusters().begin(), from.former_clusters().end()}};
}

}  // namespace

std::string own_process_space() {
  struct stat space{};
  if (::stat("/proc/self/ns/pid", &space) != 0) return "";
  return fmt::format("{:x} {}", storage::boot_number(), space.st_ino);
}

Result<std::uint64_t> latest_claim(ObjectStore& store) {
  TRY_ASSIGN(const auto numbers, list_claims(store));
  return numbers.empty() ? 0 : *numbers.rbegin();
}

// A claim alone does not make its key necessary, because the node may have uploaded nothing with it.
Result<Claim> read_claim(ObjectStore& store) {
  constexpr std::size_t kMostBytes = 8192;
  TRY_ASSIGN(const std::uint64_t number, latest_claim(store));
  if (number == 0) return Claim();
  Bytes bytes(kMostBytes);
  const Result<std::size_t> size = store.read_some(claim_key(number), 0, bytes);
  if (size.has_value()) return decode_claim(number, as_text(bytes).substr(0, *size));
  if (size.error().code == Errc::not_found)
    return make_error(Errc::exists, "the owner of " + store.url() + " is changing");
  if (size.error().code == Errc::corrupt || is_missing_key(size.error())) return Claim{number};
  return size.error();
}

// The removal frees numbers, so a successful write alone proves nothing.
Result<void> write_claim(ObjectStore& store, const Claim& claim, std::int64_t now_ms) {
  TRY(store.put(claim_key(claim.number), as_bytes(encode_claim(claim)), now_ms, IfExists::fail));
  if (claim.is_released) return {};  // a stop should be quick, and the next owner tidies up
  TRY_ASSIGN(const auto numbers, list_claims(store));
  std::vector<std::string> earlier;
  for (const std::uint64_t number : numbers) {
    if (number > claim.number)
      return make_error(Errc::exists, "the owner of " + store.url() + " is changing");
    if (number < claim.number) earlier.push_back(claim_key(number));
  }
  if (!earlier.empty()) ignore_error(store.remove(earlier), "the node may lack the right to delete");
  return {};
}

Result<std::int64_t> read_silence_ms(ObjectStore& store) {
  const std::string probe = kInternalDirectory + "probe";
  TRY(store.put(probe, as_bytes("probe"), 0, IfExists::replace));
  TRY_ASSIGN(const auto objects, store.list(kInternalDirectory, ""));
  std::int64_t now_ms = 0;
  std::int64_t last_ms = 0;
  for (const ObjectInfo& object : objects) {
    if (object.key == probe) now_ms = object.stored_ms;
    if (object.key == heartbeat_key() || object.key.starts_with(claim_directory()))
      last_ms = std::max(last_ms, object.stored_ms);
  }
  constexpr std::int64_t kPrecisionMs = 1000;
  return std::max<std::int64_t>(now_ms - last_ms - kPrecisionMs, 0);
}

}  // namespace sluice::backup
