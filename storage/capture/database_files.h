#pragma once

#include <array>
#include <atomic>
#include <memory>
#include <string>

#include "base/mutex.h"
#include "storage/capture/shm_view.h"
#include "storage/sqlite/database_format.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// The first bytes and the size of a database file. Empty if there is no file.
struct FileHead {
  std::array<std::byte, sqlite::kHeadSize> buffer{};
  std::size_t length = 0;
  std::uint64_t file_size = 0;  ///< bytes
  ByteView bytes() const { return ByteView(buffer).first(length); }
};

enum class ShmState {
  absent,
  present,
  /// The last client has removed the -shm and is about to remove the WAL, with any unpublished frames in it.
  closing,
};

/// The open backing files of one database and the liveness of its wal-index.
class DatabaseFiles {
 public:
  DatabaseFiles(FileSystem& fs, std::string name, std::string path)
      : fs_(fs), name_(std::move(name)), path_(std::move(path)) {}

  // Thread-safe.
  const std::string& name() const { return name_; }
  std::string path(const char* suffix = "") const { return path_ + suffix; }
  /// Opens a backing file for reading. Returns nullptr if it does not exist.
  Result<std::shared_ptr<File>> open(const char* suffix) const;
  ShmState shm_state() const { return shm_state_.load(); }
  /// True if a client's open of the database file, the WAL or the -shm would change nothing here.
  bool tracks_database() const { return has_database_; }
  bool tracks_wal() const { return share_wal() != nullptr && shm_state() != ShmState::closing; }
  bool tracks_shm() const { return share_wal() != nullptr && shm_state() == ShmState::present; }
  std::shared_ptr<File> share_wal() const EXCLUDES(mutex_);
  std::pair<std::shared_ptr<File>, std::shared_ptr<const ShmView>> share_wal_and_index() const
      EXCLUDES(mutex_);

  // These need the commit lock. A missing file is nullptr.
  const std::shared_ptr<File>& database() const { return database_; }
  const std::shared_ptr<File>& wal() const { return wal_; }
  const std::shared_ptr<const ShmView>& index() const { return index_; }
  void set_database(std::shared_ptr<File> file);
  /// While a view through a hot journal is set, read_head() and read_page() read it instead of the file.
  void set_rolled_back_view(std::shared_ptr<const File> view) { rolled_back_ = std::move(view); }
  bool has_rolled_back_view() const { return rolled_back_ != nullptr; }
  void set_wal(std::shared_ptr<File> wal) EXCLUDES(mutex_);  ///< call through WalCapture::set_wal()
  void set_index(std::shared_ptr<const ShmView> index) EXCLUDES(mutex_);
  /// Drops the view of the previous -shm and increments shm_generation().
  void set_shm_state(ShmState next);
  /// Leaves ShmState::closing, because the WAL is in use again.
  void cancel_closing();
  std::uint64_t shm_generation() const { return shm_generation_; }
  bool needs_index() const { return wal_ && shm_state() == ShmState::present && !index_; }
  /// Unknown while an -shm exists and set_index() has not been called for it.
  Liveness liveness() const;
  Result<FileHead> read_head() const;
  /// Reads one page of the database file into `out`. Bytes past the end of the file are zero.
  Result<ByteView> read_page(Pgno pgno, ByteSpan out) const;

 private:
  const File& content() const { return rolled_back_ ? *rolled_back_ : *database_; }

  FileSystem& fs_;
  const std::string name_;
  const std::string path_;
  std::shared_ptr<File> database_;
  std::shared_ptr<const File> rolled_back_;
  std::atomic<bool> has_database_{false};
  mutable Mutex mutex_{"DatabaseFiles"};  ///< changing wal_ or index_ needs both
  std::shared_ptr<File> wal_;
  std::shared_ptr<const ShmView> index_;
  std::atomic<ShmState> shm_state_{ShmState::absent};
  std::uint64_t shm_generation_ = 0;
};

}  // namespace sluice::storage
