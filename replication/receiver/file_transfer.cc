#include "replication/receiver/file_transfer.h"

#include "base/check.h"

namespace sluice::replication {

using storage::ByteRange;
using storage::kGroupBytes;

ByteRange FileTransfer::direct_range() const {
  constexpr std::uint64_t kMaxGuessedGrowth = 1u << 20;  // more may be a hole
  const bool has_base = base_.content != nullptr && base_.version.size != 0;
  if (version_.size <= (has_base ? storage::kBlockBytes : kPieceBytes)) return {0, version_.size};
  const ByteRange growth{base_.version.size, version_.size};
  const std::vector<std::uint64_t> groups = storage::differing_groups(version_, base_.version);
  const bool may_be_append = has_base && (groups.empty() || groups.front() >= growth.begin / kGroupBytes);
  return may_be_append && growth.size() <= kMaxGuessedGrowth ? growth : ByteRange();
}

Result<void> FileTransfer::begin_next_attempt() {
  CHECK(unanswered_ == 0 && attempt_ != Attempt::without_base);
  attempt_ = attempt_ == Attempt::by_digests                        ? Attempt::without_base
             : attempt_ == Attempt::none && !direct_range().empty() ? Attempt::direct
                                                                    : Attempt::by_digests;
  if (attempt_ == Attempt::without_base) discard();
  staged_.emplace(table_, fs_, staged_path_, version_,
                  attempt_ == Attempt::without_base ? storage::Revision() : base_);
  TRY(staged_->open());
  if (attempt_ == Attempt::direct) {
    ranges_.push_back(direct_range());
  } else {
    for (const std::uint64_t index : storage::differing_groups(version_, staged_->base()))
      groups_.push_back(index);
  }
  return {};
}

// Bytes come before further digests, so that the groups end one by one.
Result<std::optional<FileRequest>> FileTransfer::next_request() {
  constexpr std::uint32_t kDigestsBytes = storage::kGroupBlocks * sizeof(storage::Digest);
  while (ranges_.empty() && groups_.empty()) {
    if (unanswered_ != 0 || is_complete_) return std::optional<FileRequest>();
    const Result<void> checked = staged_ ? staged_->check() : make_error(Errc::corrupt, "");
    is_complete_ = checked.has_value();
    if (is_complete_) continue;
    if (checked.error().code != Errc::corrupt || attempt_ == Attempt::without_base) return checked.error();
    TRY(begin_next_attempt());
  }
  ++unanswered_;
  if (ranges_.empty()) {
    const std::uint64_t index = groups_.front();
    groups_.pop_front();
    return std::optional(FileRequest{path_, version_.tag(), index * kGroupBytes, kDigestsBytes, true});
  }
  ByteRange& range = ranges_.front();
  const FileRequest request{path_, version_.tag(), range.begin,
                            static_cast<std::uint32_t>(std::min(range.size(), kPieceBytes))};
  range.begin += request.length;
  if (range.empty()) ranges_.pop_front();
  return std::optional(request);
}

// A group is hashed when it ends, because the upstream node sees no progress while a whole file is hashed. A
// wrong group stays unchecked, and fails again in next_request().
Result<void> FileTransfer::received(const FileRequest& request, ByteView payload) {
  CHECK(unanswered_ != 0 && staged_.has_value());
  --unanswered_;
  if (!request.wants_digests) {
    TRY(staged_->write(request.offset, payload));
    if (const auto ended = group_ends_.extract(request.offset + request.length))
      ignore_error(staged_->check_group(ended.mapped()), "check() covers an unchecked group");
    return {};
  }
  const std::uint64_t index = request.offset / kGroupBytes;
  storage::BlockDigests blocks{std::vector<storage::Digest>(payload.size() / sizeof(storage::Digest))};
  std::ranges::copy(payload.first(blocks.bytes().size()),
                    std::as_writable_bytes(std::span(blocks.digests)).begin());
  TRY_ASSIGN(const std::vector<ByteRange> wanted, staged_->plan_group(index, blocks));
  ranges_.insert(ranges_.end(), wanted.begin(), wanted.end());
  if (wanted.empty())
    ignore_error(staged_->check_group(index), "check() covers an unchecked group");
  else
    group_ends_[wanted.back().end] = index;
  return {};
}

void FileTransfer::discard() {
  if (staged_) staged_->discard();
}

}  // namespace sluice::replication
