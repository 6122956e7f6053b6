// The cluster's record in the lease store (decision 0009): who belongs to it and who is up to date. JSON.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "base/errors.h"
#include "cluster/election/node_role.h"

namespace sluice::cluster {

struct Record {
  std::string cluster_id;  ///< made by the first primary; 16 hex digits
  Epoch epoch;       ///< the newest epoch that began to take over; an older primary changes nothing any more
  NodeId preferred;  ///< takes the lease first when it is free; 0: nobody
  std::vector<Member> members;  ///< by id; their data count
  const Member* find(NodeId id) const;
  Member* find(NodeId id) { return const_cast<Member*>(static_cast<const Record*>(this)->find(id)); }
};

/// By its id (16 hex digits), host name or URL.
bool has_name(const Member& member, std::string_view name);

std::string encode_record(const Record& record);
/// An empty text is an empty record. Errc::corrupt: not one. Errc::unsupported: of a newer version; an old
/// node must not change it.
Result<Record> parse_record(std::string_view text);

}  // namespace sluice::cluster
