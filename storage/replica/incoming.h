// Buffers a change set's LTX image until it is verified: in memory if it is small or fits a shared budget,
// otherwise in an unlinked file under DATA/tmp.
#pragma once

#include <memory>
#include <string>

#include "base/function_ref.h"
#include "base/os.h"
#include "storage/ltx/decoder.h"
#include "storage/replica/replica.h"

namespace sluice::storage {

/// Not thread-safe. Reusable: begin() starts over and keeps the buffer.
class Incoming {
 public:
  /// `spool_path` is only used for images that are not kept in memory.
  Incoming(FileSystem& fs, std::string spool_path) : fs_(fs), spool_path_(std::move(spool_path)) {}
  ~Incoming() { reset(); }
  Incoming(const Incoming&) = delete;
  Incoming& operator=(const Incoming&) = delete;

  void begin(const ChangeSetHeader& head);
  /// Continues the unfinished image after its first `offset` bytes. Returns false if it has another header
  /// or fewer bytes.
  bool resume(const ChangeSetHeader& head, std::uint64_t offset);
  /// Errc::corrupt when more bytes come than were announced.
  Result<void> add(ByteView bytes);
  void reset();
  void free_buffer() { memory_ = Bytes(); }

  bool active() const { return active_; }
  const ChangeSetHeader& head() const { return head_; }
  std::uint64_t received() const { return received_; }

  /// Passes each page to `visit`, and only then verifies the image against head(). Errc::corrupt.
  Result<void> decode(ltx::PageVisitor visit);
  /// The image's bytes in order, in pieces.
  Result<void> copy_to(FunctionRef<Result<void>(ByteView)> sink);

 private:
  bool take_space();
  Result<void> open_spool();
  Result<void> check_header(const ltx::Decoded& decoded) const;

  FileSystem& fs_;
  const std::string spool_path_;
  bool active_ = false;
  ChangeSetHeader head_;
  std::uint64_t received_ = 0;
  bool in_memory_ = false;
  std::uint64_t reserved_ = 0;  ///< bytes of the shared budget
  Bytes memory_;
  std::unique_ptr<File> spool_;
};

}  // namespace sluice::storage
