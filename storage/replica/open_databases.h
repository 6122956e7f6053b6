#pragma once

#include <list>
#include <memory>
#include <unordered_map>

#include "base/mutex.h"

namespace sluice::storage {

/// Limits how many databases of a replica have their files open, by making the least recently used ones idle.
/// Thread-safe.
class OpenDatabases {
 public:
  class Evictable {
   public:
    /// Closes the database's files unless they are in use. Must not wait for a lock that the caller may hold.
    virtual bool try_become_idle() = 0;

   protected:
    ~Evictable() = default;
  };
  using Key = const void*;

  explicit OpenDatabases(std::size_t limit) : limit_(limit) {}

  /// Registers a database, initially closed. The other methods ignore unknown keys.
  void add(Key key, std::weak_ptr<Evictable> database) EXCLUDES(mutex_);
  void remove(Key key) EXCLUDES(mutex_);
  /// Marks the database as open and most recently used.
  void used(Key key) EXCLUDES(mutex_);
  void closed(Key key) EXCLUDES(mutex_);
  /// If the limit is exceeded, tries to make one database other than `except` idle.
  void evict_one(Key except) EXCLUDES(mutex_);

 private:
  struct Entry {
    std::weak_ptr<Evictable> database;
    std::list<Key>::iterator place;  ///< open_.end() while closed
  };
  const std::size_t limit_;
  Mutex mutex_{"OpenDatabases"};
  std::list<Key> open_ GUARDED_BY(mutex_);  ///< most recently used first
  std::unordered_map<Key, Entry> entries_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
