#include "backup/archive/recovered_states.h"

#include <algorithm>

#include "backup/archive/archive.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kStateBytes = 16;
/// Only the record of the cluster that writes the backup is needed, but trial recoveries must not remove it.
constexpr std::size_t kKeptRecords = 16;
const std::string kRecoveredDirectory = kInternalDirectory + "recovered/";

std::string key_of(NodeId node) {
  return kRecoveredDirectory + to_hex(node.value());
}

Result<void> read_into(RecoveredStates& states, ObjectStore& store, const ObjectInfo& object) {
  Bytes record(std::min<std::uint64_t>(object.size, ObjectStore::kMaxReadBytes));
  if (const Result<void> read = store.read(object.key, 0, record); read.has_error())
    return is_object_damage(read.error()) ? Result<void>() : read;
  for (std::size_t at = 0; at + kStateBytes <= record.size(); at += kStateBytes)
    states.emplace(storage::LogKey(load_le<std::uint64_t>(record.data() + at)),
                   Checksum(load_le<std::uint64_t>(record.data() + at + 8)));
  return {};
}

}  // namespace

Result<void> add_recovered_states(ObjectStore& store, NodeId node, RecoveredStates states,
                                  std::int64_t now_ms) {
  TRY_ASSIGN(std::vector<ObjectInfo> records, store.list(kRecoveredDirectory, ""));
  std::ranges::sort(records, std::greater(), &ObjectInfo::stored_ms);
  std::vector<std::string> expired;
  for (std::size_t i = 0; i < records.size(); ++i) {
    if (records[i].key == key_of(node))
      TRY(read_into(states, store, records[i]));  // keeps the states of an earlier, interrupted recovery
    else if (i + 1 >= kKeptRecords)
      expired.push_back(records[i].key);
  }
  if (!expired.empty()) ignore_error(store.remove(expired), "the node may lack the right to delete");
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
  std::set<std::string> keys;
  for (const storage::LineageEpoch& epoch : lineage.epochs) keys.insert(key_of(epoch.primary));
  TRY_ASSIGN(const std::vector<ObjectInfo> records, store.list(kRecoveredDirectory, ""));
  RecoveredStates states;
  for (const ObjectInfo& record : records)
    if (keys.contains(record.key)) TRY(read_into(states, store, record));
  return states;
}

}  // namespace sluice::backup
