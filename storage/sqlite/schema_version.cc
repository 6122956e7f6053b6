#include "storage/sqlite/schema_version.h"

#include <algorithm>
#include <functional>
#include <string>
#include <unordered_set>
#include <vector>

#include "storage/sqlite/database_header.h"

namespace sluice::sqlite {
namespace {

class SchemaReader {
 public:
  SchemaReader(std::uint32_t page_size, std::uint32_t pages, ReadPage read)
      : pages_(pages), read_(read), page_(page_size), overflow_(page_size) {}

  Result<SchemaVersion> run() {
    TRY(load(1, page_));
    TRY_ASSIGN(const DatabaseHeader header, parse_database_header(page_));
    if (header.page_size != page_.size()) return unreadable();
    usable_ = page_.size() - header.reserved_bytes;
    version_.cookie = load_be<std::uint32_t>(page_.data() + kCookieAt);
    version_.text_encoding = load_be<std::uint32_t>(page_.data() + kEncodingAt);
    TRY(visit_page(kDatabaseHeaderSize));
    while (!children_.empty()) {
      TRY(load(children_.back(), page_));
      children_.pop_back();
      TRY(visit_page(0));
    }
    return version_;
  }

 private:
  static constexpr std::size_t kCookieAt = 40;
  static constexpr std::size_t kEncodingAt = 56;
  static constexpr std::byte kInteriorPage{5};
  static constexpr std::byte kLeafPage{13};

  static Error unreadable() { return make_error(Errc::corrupt, "the schema is damaged or encrypted"); }

  Result<void> load(std::uint32_t pgno, Bytes& out) {
    if (pgno == 0 || pgno > pages_ || !seen_.insert(pgno).second) return unreadable();
    return read_(Pgno(pgno), out);
  }

  Result<void> visit_page(std::size_t header_at) {
    const std::byte* header = page_.data() + header_at;
    const bool leaf = header[0] == kLeafPage;
    const std::size_t cells = load_be<std::uint16_t>(header + 3);
    const std::size_t pointers_at = header_at + (leaf ? 8u : 12u);
    if ((!leaf && header[0] != kInteriorPage) || pointers_at + 2 * cells > usable_) return unreadable();
    if (!leaf) children_.push_back(load_be<std::uint32_t>(header + 8));
    for (std::size_t i = 0; i < cells; ++i) {
      const std::size_t at = load_be<std::uint16_t>(page_.data() + pointers_at + 2 * i);
      if (at + 4 > usable_) return unreadable();
      if (leaf) {
        TRY(visit_row(at));
      } else {
        children_.push_back(load_be<std::uint32_t>(page_.data() + at));
      }
    }
    return {};
  }

  Result<std::uint64_t> read_varint(std::size_t& at) const {
    std::uint64_t value = 0;
    for (int length = 1; at < usable_; ++length) {
      const auto next = std::to_integer<std::uint64_t>(page_[at++]);
      if (length == 9) return value << 8 | next;
      value = value << 7 | (next & 0x7f);
      if (next < 0x80) return value;
    }
    return unreadable();
  }

  /// The bytes of a row that are stored in its leaf page.
  std::size_t local_size(std::uint64_t size) const {
    const std::size_t most = usable_ - 35;
    if (size <= most) return size;
    const std::size_t least = (usable_ - 12) * 32 / 255 - 23;
    const std::size_t local = least + (size - least) % (usable_ - 4);
    return local <= most ? local : least;
  }

  Result<void> visit_row(std::size_t at) {
    constexpr std::uint64_t kMaxRowBytes = 16u << 20;
    TRY_ASSIGN(const std::uint64_t size, read_varint(at));
    TRY(read_varint(at));  // the rowid
    const std::size_t local = local_size(size);
    if (size > kMaxRowBytes || at + local + (local < size ? 4u : 0u) > usable_) return unreadable();
    std::string row(as_text(ByteView(page_).subspan(at, local)));
    for (const std::byte* link = page_.data() + at + local; row.size() < size; link = overflow_.data()) {
      TRY(load(load_be<std::uint32_t>(link), overflow_));
      row += as_text(ByteView(overflow_).subspan(4, std::min<std::size_t>(size - row.size(), usable_ - 4)));
    }
    // Not a CRC, which is linear: two rows that exchange their root pages could cancel out.
    version_.digest += std::hash<std::string>{}(row);
    return {};
  }

  const std::uint32_t pages_;
  const ReadPage read_;
  Bytes page_;
  Bytes overflow_;
  std::size_t usable_ = 0;
  std::vector<std::uint32_t> children_;
  std::unordered_set<std::uint32_t> seen_;
  SchemaVersion version_;
};

}  // namespace

Result<SchemaVersion> read_schema_version(std::uint32_t page_size, std::uint32_t pages, ReadPage read) {
  return SchemaReader(page_size, pages, read).run();
}

bool can_follow(const SchemaVersion& before, const SchemaVersion& after) {
  if (before.text_encoding != 0 && before.text_encoding != after.text_encoding) return false;
  return after.cookie > before.cookie || (after.cookie == before.cookie && after.digest == before.digest);
}

}  // namespace sluice::sqlite
