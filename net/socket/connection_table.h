#pragma once

#include <list>
#include <map>

#include "net/socket/socket.h"

namespace sluice::net {

/// Limits a server's connections. When it is full, a new connection replaces the oldest evictable one of the
/// address that has the most connections, so idle clients cannot lock others out. One thread uses it.
class ConnectionTable {
 private:
  using Counts = std::map<asio::ip::address, std::size_t>;
  struct Entry {
    Socket* socket;
    Counts::iterator count;
    bool evictable = true;
  };

 public:
  /// Registers a connection for its lifetime. It starts as evictable. The table must outlive it.
  class Slot {
   public:
    Slot(ConnectionTable& table, Socket& socket, const asio::ip::address& peer);
    ~Slot();
    Slot(const Slot&) = delete;
    Slot& operator=(const Slot&) = delete;
    /// False if the table was full of connections that are not evictable. The caller must then close it.
    bool admitted() const { return admitted_; }
    void set_evictable(bool evictable) { entry_->evictable = evictable; }

   private:
    ConnectionTable& table_;
    const bool admitted_;
    std::list<Entry>::iterator entry_;
  };

  explicit ConnectionTable(std::size_t capacity) : capacity_(capacity) {}
  void close_all() {
    for (const Entry& entry : entries_) entry.socket->close();
  }

 private:
  bool make_room();

  const std::size_t capacity_;
  std::list<Entry> entries_;  ///< oldest first; an evicted one stays until its owner notices
  Counts counts_;
};

}  // namespace sluice::net
