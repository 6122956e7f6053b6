#include "net/socket/connection_table.h"

namespace sluice::net {

ConnectionTable::Slot::Slot(ConnectionTable& table, Socket& socket, const asio::ip::address& peer)
    : table_(table), admitted_(table.make_room()) {
  const auto count = table_.counts_.try_emplace(peer).first;
  ++count->second;
  entry_ = table_.entries_.insert(table_.entries_.end(), Entry{&socket, count});
}

ConnectionTable::Slot::~Slot() {
  if (--entry_->count->second == 0) table_.counts_.erase(entry_->count);
  table_.entries_.erase(entry_);
}

bool ConnectionTable::make_room() {
  if (entries_.size() < capacity_) return true;
  const Entry* victim = nullptr;
  std::size_t open = 0;
  for (const Entry& entry : entries_) {
    if (!entry.socket->is_open()) continue;
    ++open;
    if (entry.evictable && (victim == nullptr || entry.count->second > victim->count->second))
      victim = &entry;
  }
  if (open < capacity_) return true;
  if (victim != nullptr) victim->socket->close();
  return victim != nullptr;
}

}  // namespace sluice::net
