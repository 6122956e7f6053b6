// Answers one replica's requests for the content of ordinary files. Loop thread only; reads run on the pool.
#pragma once

#include <deque>
#include <map>
#include <memory>

#include "base/async.h"
#include "replication/database_filter.h"
#include "replication/task_group.h"
#include "replication/wire/connection.h"
#include "storage/store.h"
#include "storage/tree/content/file_table.h"

namespace sluice::replication {

class FileSender : public std::enable_shared_from_this<FileSender> {
 public:
  /// The references outlive the tasks that `tasks` counts.
  FileSender(storage::Store& store, EventLoop& loop, ThreadPool& pool, TaskGroup& tasks,
             Connection& connection)
      : store_(store), loop_(loop), pool_(pool), tasks_(tasks), connection_(connection) {}

  /// Keeps the versions in `entries` readable until release(). Returns false if there are none.
  bool keep(const storage::ManifestEntries& entries);
  void release() { kept_.clear(); }
  /// `scope` has the names that the replica may read (I16). Errc::protocol if too much is unanswered.
  Result<void> request(const FileRequest& request, const DatabaseFilter& scope);

 private:
  struct Read {
    FileRequest request;
    storage::Revision file;  ///< without content if this node no longer has that version
  };
  static std::optional<Bytes> read_all(storage::Store& store, const std::vector<Read>& reads);
  storage::Revision find(const FileRequest& request, const DatabaseFilter& scope) const;
  void begin_reads();
  void post_reads(std::vector<Read> reads, std::uint64_t bytes);

  storage::Store& store_;
  EventLoop& loop_;
  ThreadPool& pool_;
  TaskGroup& tasks_;
  Connection& connection_;
  storage::ManifestEntries kept_;
  std::deque<Read> waiting_;
  std::size_t unanswered_ = 0;
  std::uint64_t unanswered_bytes_ = 0;
  bool is_reading_ = false;
  Timer retry_{loop_};
};

}  // namespace sluice::replication
