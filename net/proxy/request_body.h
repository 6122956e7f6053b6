#pragma once

#include <atomic>
#include <string>

#include "base/temp_file.h"
#include "base/thread_pool.h"
#include "net/socket/socket.h"

namespace sluice::net {

/// The temporary files of all request bodies of one proxy. Thread-safe.
struct Spool {
  const std::string directory;
  std::atomic<std::uint64_t> bytes{0};  ///< in all files
  ThreadPool pool{"proxy-spool", 2};
};

/// A request's decoded body: in memory if it is short, and otherwise in a temporary file. Loop thread only.
class RequestBody {
 public:
  static constexpr std::size_t kMemoryBytes = 64 * 1024;

  /// `spool` must outlive it.
  explicit RequestBody(Spool& spool) : spool_(spool) {}
  ~RequestBody();
  RequestBody(const RequestBody&) = delete;
  RequestBody& operator=(const RequestBody&) = delete;

  /// The end of the body, which is not in the file. Append to it, and then call spill().
  std::string& tail() { return tail_; }
  /// Moves a tail of kMemoryBytes or more to the file. Errc::no_space if the spool is full, or Errc::io.
  asio::awaitable<Result<void>> spill();
  std::uint64_t file_bytes() const { return file_bytes_; }
  /// Returns up to kMemoryBytes of the file. Requires offset < file_bytes().
  asio::awaitable<Result<std::string>> read_file(std::uint64_t offset) const;

 private:
  Result<void> write_tail(std::uint64_t offset, std::uint64_t spooled_bytes);

  Spool& spool_;
  std::string tail_;
  std::shared_ptr<TempFile> file_;
  std::uint64_t file_bytes_ = 0;
};

}  // namespace sluice::net
