// Encodings of the values that Sluice keeps in etcd.
#pragma once

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

#include "base/errors.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

inline constexpr std::size_t kMaxRecordBytes = std::size_t{64} << 10;
/// Bounded so that the next epoch cannot overflow.
inline constexpr Epoch kHighestEpoch{std::uint64_t{1} << 62};

/// {"hostname":"a","advertise-url":"http://a:20202","epoch":7}: LiteFS's fields plus the epoch.
std::string encode_primary(const PrimaryInfo& info);
/// Errc::corrupt: Sluice did not write the value.
Result<PrimaryInfo> parse_primary(const std::string& key, const std::string& text);

/// Decimal text.
std::string encode_epoch(Epoch epoch);
Result<Epoch> parse_epoch(const std::string& key, const std::string& text);

/// Errc::too_large: `text` exceeds kMaxRecordBytes.
Result<void> check_record(const std::string& text);

}  // namespace sluice::cluster
