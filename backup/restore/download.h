#pragma once

#include <deque>
#include <memory>
#include <vector>

#include "backup/archive/archive.h"
#include "base/mutex.h"
#include "base/thread_pool.h"

namespace sluice::backup {

/// Fetches a sequence of objects ahead of a reader, in concurrent ranged requests. Holds at most
/// `parallelism` + 1 chunks of 4 MiB. One thread reads.
class Download {
 public:
  /// Skips the bytes of the first object before `first_offset`. `archive` outlives the download.
  Download(const Archive& archive, std::vector<Object> objects, std::uint64_t first_offset,
           std::size_t parallelism);

  /// Fills `out` with the next bytes of the current object, and moves to the next object at its end.
  Result<void> read(ByteSpan out) EXCLUDES(mutex_);

 private:
  struct Chunk {
    Bytes bytes;
    std::optional<Result<void>> outcome;  ///< under mutex_; set once the request has ended
  };
  void request_more();

  const Archive& archive_;
  const std::vector<Object> objects_;
  const std::size_t parallelism_;
  std::size_t next_object_ = 0;
  std::uint64_t next_offset_;
  std::deque<std::shared_ptr<Chunk>> chunks_;
  std::size_t used_ = 0;  ///< bytes of the first chunk that have been read
  Bytes spare_;
  Mutex mutex_{"Download"};
  CondVar arrived_;
  ThreadPool pool_;
};

}  // namespace sluice::backup
