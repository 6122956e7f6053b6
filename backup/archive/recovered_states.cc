#include "backup/archive/recovered_states.h"

#include "backup/archive/archive.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kStateBytes = 16;

std::string key_of(NodeId node) {
  return kInternalDirectory + "recovered/" + to_hex(node.value());
}

Result<void> read_into(RecoveredStates& states, ObjectStore& store, NodeId node) {
  const auto record = store.get(key_of(node));
  if (record.has_error()) return is_object_damage(record.error()) ? Result<void>() : record.error();
  for (std::size_t at = 0; at + kStateBytes <= record->size(); at += kStateBytes)
    states.emplace(storage::LogKey(load_le<std::uint64_t>(record->data() + at)),
                   Checksum(load_le<std::uint64_t>(record->data() + at + 8)));
  return {};
}

}  // namespace

Result<void> add_recovered_states(ObjectStore& store, NodeId node, RecoveredStates states,
                                  std::int64_t now_ms) {
  TRY(read_into(states, store, node));  // keeps the states of an earlier, interrupted recovery
  Bytes record(states.size() * kStateBytes);
  std::byte* at = record.data();
  for (const auto& [key, checksum] : states) {
    store_le<std::uint64_t>(at, key.value());
    store_le<std::uint64_t>(at + 8, checksum.value());
    at += kStateBytes;
  }
  return store.put(key_of(node), record, now_ms, IfExists::replace);
}

Result<RecoveredStates> read_recovered_states(ObjectStore& store, const storage::Lineage& lineage) {
  std::set<NodeId> primaries;
  for (const storage::LineageEpoch& epoch : lineage.epochs) primaries.insert(epoch.primary);
  RecoveredStates states;
  for (const NodeId node : primaries) TRY(read_into(states, store, node));
  return states;
}

}  // namespace sluice::backup
