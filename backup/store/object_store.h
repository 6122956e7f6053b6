// The interface to the place that holds a backup: a prefix in a bucket, or a directory.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/bytes.h"
#include "base/errors.h"

namespace sluice::backup {

struct ObjectInfo {
  std::string key;
  std::uint64_t size = 0;
  std::int64_t stored_ms = 0;  ///< when the store received the object, by the store's clock
  bool is_archived = false;    ///< see net::Listing
  bool operator==(const ObjectInfo&) const = default;
};

/// Writes one object, which appears only at finish(). The destructor abandons it otherwise. Not thread-safe.
class ObjectWriter {
 public:
  virtual ~ObjectWriter() = default;
  /// Call before the first write() if the object may exceed 64 GiB. `bytes` may be a tenth too low.
  virtual void expect_size(std::uint64_t /*bytes*/) {}
  virtual Result<void> write(ByteView bytes) = 0;
  /// Durable on return. Errc::exists if the key is taken and must not be replaced. After any other error, the
  /// object may still appear.
  virtual Result<void> finish() = 0;
};

enum class IfExists { fail, replace };

/// Keys are relative to the store's root and use '/'. Errc::unavailable and Errc::deadline are temporary. All
/// calls block. Thread-safe.
class ObjectStore {
 public:
  virtual ~ObjectStore() = default;

  /// The store's URL without its options.
  virtual const std::string& url() const = 0;
  /// The directory of a compaction level below a database, such as "0009/". Litestream names it differently
  /// in each type of store.
  virtual std::string level_directory(int level) const = 0;
  /// Makes a writer's preparations, and tests that IfExists::fail works. Errc::unsupported if it does not.
  virtual Result<void> prepare_for_writing() = 0;
  /// The part of those preparations that only reads. Errc::invalid_argument if this process lacks a key that
  /// the backup uses, or has one for a plain backup.
  virtual Result<void> check_keys() { return {}; }
  /// False if the store cannot enforce IfExists::fail. The last request of a process that has ended can then
  /// still replace the object that its successor creates first.
  virtual bool has_conditional_writes() const { return true; }

  /// Tests whether these credentials could remove objects for good. Returns how, or an empty string.
  virtual Result<std::string> find_way_to_destroy() {
    return std::string("a directory keeps no former versions");
  }

  /// Removes the content that was replaced or deleted over `age_ms` ago, if the store would keep it for ever.
  virtual Result<void> remove_former_versions(std::int64_t /*age_ms*/) { return {}; }

  /// The objects at any depth below `directory`, whose keys sort after `after`, in no order. A directory is
  /// empty for the root, and otherwise ends in '/'.
  virtual Result<std::vector<ObjectInfo>> list(const std::string& directory, const std::string& after) = 0;
  /// The names of the subdirectories of `directory`.
  virtual Result<std::vector<std::string>> list_directories(const std::string& directory) = 0;
  /// Fills `out`, of at most kMaxReadBytes, or as much of it as the object has. Returns the number of bytes.
  /// Errc::not_found if the object is missing. May return Errc::corrupt if it ends at or before `offset`.
  virtual Result<std::size_t> read_some(const std::string& key, std::uint64_t offset, ByteSpan out) = 0;
  /// `timestamp_ms` is recorded where Litestream looks for the time of an object's content.
  virtual Result<std::unique_ptr<ObjectWriter>> create(const std::string& key, std::int64_t timestamp_ms,
                                                       IfExists if_exists) = 0;
  /// Ignores missing objects. After an error, any of the objects may be gone.
  virtual Result<void> remove(const std::vector<std::string>& keys) = 0;
  /// Fails pending and future calls with Errc::cancelled.
  virtual void cancel() = 0;

  /// The number of requests since the store was opened, including retries.
  virtual std::uint64_t requests() const = 0;
  /// Grows with each request, and while a long response arrives. The unit is arbitrary.
  virtual std::uint64_t activity() const { return requests(); }
  /// A bucket calls `listener` after each request that it has executed. Call this before the first request.
  virtual void on_answer(const std::function<void()>& /*listener*/) {}

  /// Like read_some(), but Errc::corrupt if the object is too short.
  Result<void> read(const std::string& key, std::uint64_t offset, ByteSpan out);
  /// Creates a small object in one call.
  Result<void> put(const std::string& key, ByteView content, std::int64_t timestamp_ms, IfExists if_exists);
  /// Reads a whole object of at most kMaxReadBytes. `key` must be in a small directory, which is listed.
  Result<Bytes> get(const std::string& key);

  static constexpr std::size_t kMaxReadBytes = 16u << 20;
};

/// Holds the objects that belong to no database.
inline const std::string kInternalDirectory = ".sluice/";
/// Holds the ordinary files, directories and links (backup/archive/tree.h). It can have many objects.
inline const std::string kTreeDirectory = ".sluice-files/";
/// Has a directory for each named point of version 0.2 (backup/archive/named_points.h).
inline const std::string kCopiesDirectory = kTreeDirectory + "named/";

/// True if `name`, a subdirectory of the store's root, is one of these two.
inline bool is_reserved_directory(const std::string& name) {
  return name + "/" == kInternalDirectory || name + "/" == kTreeDirectory;
}

}  // namespace sluice::backup
