#include "storage/ltx/compactor.h"

#include <algorithm>

namespace sluice::ltx {
namespace {

Error refused(std::size_t input, const std::string& what) {
  return make_error(Errc::invalid_argument, fmt::format("compaction: input {}: {}", input + 1, what));
}

/// Where the newest version of a page is.
struct Location : IndexEntry {
  std::uint32_t input = 0;
};

class Compactor {
 public:
  Compactor(const std::vector<CompactorInput>& inputs, const Pos* before)
      : inputs_(inputs), before_(before) {}

  Result<Decoded> run(bool no_checksum, Sink sink) {
    if (inputs_.empty()) return make_error(Errc::invalid_argument, "compaction: no inputs");
    for (std::size_t i = 0; i < inputs_.size(); ++i) TRY(add_input(i));
    drop_older_versions();
    return write(no_checksum, std::move(sink));
  }

 private:
  Result<void> add_input(std::size_t i) {
    TRY_ASSIGN(const Decoded image, verify(inputs_[i].source, inputs_[i].size));
    if (i == 0) {
      first_ = image;
    } else {
      TRY(check_follows(i, image));
    }
    all_checksums_ = all_checksums_ && !image.header.no_checksum();
    last_ = image;
    const auto index = read_page_index(inputs_[i].source, inputs_[i].size);
    if (index.has_error() && index.error().code == Errc::corrupt)
      return refused(i, "its page index changed while it was read");
    TRY(index);
    for (const IndexEntry& entry : *index) pages_.push_back({entry, static_cast<std::uint32_t>(i)});
    if (pages_.size() > merge_at_) drop_older_versions();
    return {};
  }

  Result<void> check_follows(std::size_t i, const Decoded& image) const {
    const Header& previous = last_.header;
    const Header& header = image.header;
    if (header.page_size != previous.page_size) {
      return refused(i, fmt::format("page size {} after {}", header.page_size, previous.page_size));
    }
    if (header.min_txid > previous.max_txid.next() || header.max_txid <= previous.max_txid) {
      return refused(i, fmt::format("TXIDs {}-{} do not follow {}", header.min_txid, header.max_txid,
                                    previous.max_txid));
    }
    const bool joins = header.min_txid == previous.max_txid.next();
    if (joins && !header.no_checksum() && !previous.no_checksum() &&
        header.pre_apply_checksum != last_.trailer.post_apply_checksum) {
      return refused(i, "its pre-apply checksum is not its predecessor's post-apply checksum");
    }
    return {};
  }

  void drop_older_versions() {
    std::sort(pages_.begin(), pages_.end(), [](const Location& a, const Location& b) {
      return a.pgno != b.pgno ? a.pgno < b.pgno : a.input > b.input;
    });
    const auto same_page = [](const Location& a, const Location& b) { return a.pgno == b.pgno; };
    pages_.erase(std::unique(pages_.begin(), pages_.end(), same_page), pages_.end());
    merge_at_ = std::max<std::size_t>(2 * pages_.size(), 65536);
  }

  Header merged_header(bool no_checksum) const {
    Header header;
    header.flags = no_checksum ? kFlagNoChecksum : 0;
    header.page_size = first_.header.page_size;
    header.commit = last_.header.commit;
    header.min_txid = first_.header.min_txid;
    header.max_txid = last_.header.max_txid;
    header.timestamp_ms = last_.header.timestamp_ms;
    header.pre_apply_checksum = no_checksum ? 0 : first_.header.pre_apply_checksum;
    if (before_ != nullptr) {
      header.min_txid = before_->txid.next();
      header.pre_apply_checksum = no_checksum || header.is_snapshot() ? 0 : before_->checksum.value();
    }
    return header;
  }

  Result<Decoded> write(bool no_checksum, Sink sink) {
    if (!no_checksum && !all_checksums_) {
      return make_error(Errc::invalid_argument, "compaction: checksums requested, but an input has none");
    }
    Decoded result;
    result.header = merged_header(no_checksum);
    const bool provable = result.header.is_snapshot() && !last_.header.no_checksum();
    SnapshotCheck database;
    Encoder encoder;
    TRY(encoder.begin(result.header, std::move(sink)));
    Bytes frame;
    Bytes page(result.header.page_size);
    for (const Location& location : pages_) {
      if (location.pgno.value() > result.header.commit) break;
      TRY(read_page(location, frame, page));
      if (provable) database.add(location.pgno, page);
      TRY(encoder.add_page(location.pgno, page));
    }
    if (provable && !database.matches(Checksum(last_.trailer.post_apply_checksum))) {
      return make_error(Errc::corrupt,
                        "compaction: the merged pages do not have the last input's post-apply checksum");
    }
    const std::uint64_t post = no_checksum ? 0 : last_.trailer.post_apply_checksum;
    TRY_ASSIGN(result.trailer, encoder.finish(Checksum(post)));
    result.pages = encoder.pages_written();
    return result;
  }

  Result<void> read_page(const Location& location, Bytes& frame, ByteSpan page) const {
    frame.resize(location.length);
    TRY(inputs_[location.input].source(location.offset, frame));
    if (decode_page(frame, location.pgno, page).has_error())
      return refused(location.input, "the image changed while it was read");
    return {};
  }

  const std::vector<CompactorInput>& inputs_;
  const Pos* const before_;
  Decoded first_;
  Decoded last_;
  bool all_checksums_ = true;
  std::vector<Location> pages_;
  std::size_t merge_at_ = 65536;
};

}  // namespace

Result<Decoded> compact(const std::vector<CompactorInput>& inputs, bool no_checksum, Sink sink,
                        const Pos* before) {
  return Compactor(inputs, before).run(no_checksum, std::move(sink));
}

}  // namespace sluice::ltx
