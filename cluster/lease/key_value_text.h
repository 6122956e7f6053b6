// What Sluice writes into stores of keys and values (etcd, Consul), and how their JSON APIs carry it.
#pragma once

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

#include "base/errors.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

inline constexpr std::size_t kMaxRecordBytes = std::size_t{64} << 10;
/// Above it there would be no next one.
inline constexpr Epoch kHighestEpoch{std::uint64_t{1} << 62};

std::string to_base64(std::string_view bytes);
/// Nothing if it is not base64 with its padding.
std::optional<std::string> from_base64(std::string_view text);

/// {"hostname":"a","advertise-url":"http://a:20202","epoch":7}: LiteFS's words, and the epoch.
std::string encode_primary(const PrimaryInfo& info);
/// Errc::corrupt: the key is not one of ours.
Result<PrimaryInfo> parse_primary(const std::string& key, const std::string& text);

/// The highest epoch ever given out, in decimal.
std::string encode_epoch(Epoch epoch);
Result<Epoch> parse_epoch(const std::string& key, const std::string& text);

/// Errc::too_large.
Result<void> check_record(const std::string& text);

/// The epoch after `highest` and `above`.
inline Epoch next_epoch(Epoch highest, Epoch above) {
  return Epoch(std::max(highest, above).value() + 1);
}

}  // namespace sluice::cluster
