#include "replication/sender/file_sender.h"

#include <fcntl.h>

#include "base/confined.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::replication {
namespace {

constexpr auto kFailedDiskRetry = std::chrono::milliseconds(500);

bool has_disk_failed(const storage::Store& store) {
  UniqueFd probe;
  return confined::open(confined::absolute(store.tmp_dir()), O_TMPFILE | O_RDWR, 0600, probe) == EIO;
}

Result<void> read_answer(storage::BlockIndex& index, const FileRequest& request,
                         const storage::Revision& file, Bytes& answer) {
  if (file.content == nullptr ||
      (!request.wants_digests && request.offset + request.length > file.version.size))
    return make_error(Errc::not_found, "this node lacks the content");
  answer.resize(request.length);
  if (!request.wants_digests) return file.content->read(request.offset, answer);
  TRY_ASSIGN(const storage::BlockDigests blocks,
             index.blocks_of(file, request.offset / storage::kGroupBytes));
  answer.assign(blocks.bytes().begin(), blocks.bytes().end());
  return {};
}

}  // namespace

bool FileSender::keep(const storage::ManifestEntries& entries) {
  for (const auto& entry : entries)
    if (entry.second.is_file()) kept_.insert(kept_.end(), entry);
  return !kept_.empty();
}

storage::Revision FileSender::find(const FileRequest& request, const DatabaseFilter& scope) const {
  const auto is_wanted = [&request](const storage::ManifestEntry& entry) {
    return entry.is_file() && entry.file.tag() == request.tag;
  };
  if (const auto it = kept_.find(request.path); it != kept_.end() && is_wanted(it->second))
    return {it->second.file, it->second.content};
  const storage::ManifestEntry listed = store_.manifest().find(request.path);
  return scope.matches(request.path) && is_wanted(listed) ? storage::Revision{listed.file, listed.content}
                                                          : storage::Revision();
}

Result<void> FileSender::request(const FileRequest& request, const DatabaseFilter& scope) {
  if (request.length == 0) return {};
  unanswered_bytes_ += request.length;
  if (++unanswered_ > kMaxFileRequests || unanswered_bytes_ > kMaxRequestedBytes)
    return make_error(Errc::protocol, "too many unanswered requests for files");
  waiting_.push_back({request, find(request, scope)});
  begin_reads();
  return {};
}

// A replica goes on without a file that this node cannot read. If the whole disk has failed, that would be
// every file, and the commits in memory would still arrive (I18). The requests then stay unanswered. That
// includes those for a version that has been overwritten, because its successor cannot be published.
std::optional<Bytes> FileSender::read_all(storage::Store& store, const std::vector<Read>& reads) {
  storage::FileTable& table = store.files();
  Bytes frames;
  Bytes piece;
  for (const auto& [request, file] : reads) {
    const Result<void> read = read_answer(table.blocks(), request, file, piece);
    if (read.has_value()) {
      append_frame(frames, FileData{}, piece);
      continue;
    }
    if (read.error().code != Errc::not_found) {
      // The removal of a path clears its report, so a report after the removal would stay.
      if (MutexLock lock(store.manifest().tree_mutex()); store.manifest().find(request.path).is_file())
        table.report(request.path, {"it cannot be read: " + read.error().message});
    }
    if (has_disk_failed(store)) return std::nullopt;
    append_frame(frames, FileData{read.error().message.substr(0, kMaxText)});
  }
  return frames;
}

// One task at a time keeps the answers in order.
void FileSender::begin_reads() {
  if (is_reading_ || waiting_.empty()) return;
  std::vector<Read> reads;
  std::uint64_t bytes = 0;
  for (; !waiting_.empty() && bytes < kMaxPayload; waiting_.pop_front()) {
    bytes += waiting_.front().request.length;
    reads.push_back(std::move(waiting_.front()));
  }
  is_reading_ = true;
  post_reads(std::move(reads), bytes);
}

void FileSender::post_reads(std::vector<Read> reads, std::uint64_t bytes) {
  tasks_.post(
      pool_, [weak = weak_from_this(), &store = store_, &loop = loop_, reads = std::move(reads), bytes] {
        std::optional<Bytes> answers = read_all(store, reads);
        loop.post([weak, frames = answers ? std::make_shared<Bytes>(std::move(*answers)) : nullptr, reads,
                   bytes] {
          const auto self = weak.lock();
          if (self == nullptr) return;
          if (frames == nullptr)
            return self->retry_.start(
                kFailedDiskRetry, [sender = self.get(), reads, bytes] { sender->post_reads(reads, bytes); });
          self->unanswered_ -= reads.size();
          self->unanswered_bytes_ -= bytes;
          self->is_reading_ = false;
          self->connection_.send(frames);
          self->begin_reads();
        });
      });
}

}  // namespace sluice::replication
