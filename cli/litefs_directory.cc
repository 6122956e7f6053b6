#include "cli/litefs_directory.h"

#include <lz4frame.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <filesystem>

#include "base/check.h"
#include "base/os.h"
#include "base/owned.h"
#include "cli/import_source.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/format.h"

namespace sluice::cli {
namespace {

/// Gives the files of `source` the names that SQLite expects, as hard links.
Result<void> link_file_set(const std::filesystem::path& source, const std::string& file) {
  for (const auto& [part, suffix] : {std::pair{"database", ""}, {"wal", "-wal"}, {"journal", "-journal"}}) {
    std::error_code error;
    std::filesystem::create_hard_link(source / part, file + suffix, error);
    if (error && error != std::errc::no_such_file_or_directory)
      return errno_error("link " + (source / part).string(), error.value());
  }
  return {};
}

Error damaged_ltx_file(const File& file) {
  return make_error(Errc::corrupt, file.path() + " is damaged; import from another LiteFS node");
}

/// The fields of an LTX file that have the same place in the version that LiteFS writes and in ours.
struct LastLtxFile {
  std::string path;
  std::uint32_t page_size = 0;
  Checksum checksum;  ///< of the database after the transaction; 0 if there is no file, or it has none
  bool is_compressed = false;
};

/// Reads what follows the header of an LTX file of LiteFS: a page number and a page, again and again, and
/// then the page number 0. With `data.compress`, all that is one LZ4 frame.
class LitefsPages {
 public:
  LitefsPages(const File& file, bool is_compressed) : file_(file) {
    LZ4F_dctx* context = nullptr;
    if (is_compressed) CHECK(LZ4F_isError(LZ4F_createDecompressionContext(&context, LZ4F_VERSION)) == 0);
    lz4_.reset(context);
  }

  /// Fills `page`, and returns its number. Returns 0 after the last page.
  Result<std::uint32_t> next(ByteSpan page) {
    std::array<std::byte, 4> number{};
    TRY(read(number));
    if (!all_zero(number)) TRY(read(page));
    return load_be<std::uint32_t>(number.data());
  }

 private:
  Result<void> read(ByteSpan out) {
    for (Bytes input(out.size()); !out.empty();) {
      TRY_ASSIGN(std::size_t consumed, file_.read_at(offset_, lz4_ ? ByteSpan(input) : out));
      std::size_t produced = lz4_ ? out.size() : consumed;
      const bool has_failed = lz4_ && LZ4F_isError(LZ4F_decompress(lz4_.get(), out.data(), &produced,
                                                                   input.data(), &consumed, nullptr)) != 0;
      if (has_failed || consumed + produced == 0) return damaged_ltx_file(file_);
      offset_ += consumed;
      out = out.subspan(produced);
    }
    return {};
  }

  const File& file_;
  Owned<LZ4F_dctx, LZ4F_freeDecompressionContext> lz4_;
  std::uint64_t offset_ = ltx::kHeaderSize;
};

Result<LastLtxFile> read_last_ltx_file(const std::filesystem::path& source) {
  constexpr std::size_t kMaxTxidAt = 17;  // in the name, MIN-MAX.ltx
  constexpr std::size_t kFlagsAt = 4;
  constexpr std::size_t kPageSizeAt = 8;
  constexpr std::uint32_t kFlagCompressed = 1;
  std::string last;
  std::error_code error;
  for (const auto& entry : std::filesystem::directory_iterator(source / "ltx", error)) {
    const std::string name = entry.path().filename();
    if (name.size() != ltx::file_name({}, {}).size() || !name.ends_with(".ltx")) continue;
    if (last.empty() || name.substr(kMaxTxidAt) > last.substr(kMaxTxidAt)) last = name;
  }
  if (error && error != std::errc::no_such_file_or_directory)
    return errno_error("list " + (source / "ltx").string(), error.value());
  if (last.empty()) return LastLtxFile{};
  TRY_ASSIGN(const auto file, real_file_system().open(source / "ltx" / last, {}));
  TRY_ASSIGN(const std::uint64_t size, file->size());
  std::array<std::byte, ltx::kHeaderSize> header{};
  std::array<std::byte, ltx::kTrailerSize> trailer{};
  TRY(file->read_at(0, header));
  const auto page_size = load_be<std::uint32_t>(header.data() + kPageSizeAt);
  if (size >= header.size() + trailer.size()) TRY(file->read_at(size - trailer.size(), trailer));
  const Checksum checksum(ltx::parse_trailer(trailer).post_apply_checksum);
  const auto flags = load_be<std::uint32_t>(header.data() + kFlagsAt);
  const bool has_none = (flags & ltx::kFlagNoChecksum) != 0;
  if (!valid_page_size(page_size) || (has_none ? checksum != Checksum{} : checksum < kEmptyChecksum))
    return damaged_ltx_file(*file);
  return LastLtxFile{file->path(), page_size, checksum, (flags & kFlagCompressed) != 0};
}

Result<bool> has_pages_of(const TempFile& copy, const LastLtxFile& last) {
  TRY_ASSIGN(const auto file, real_file_system().open(last.path, {}));
  TRY_ASSIGN(const std::uint64_t size, copy.size());
  LitefsPages pages(*file, last.is_compressed);
  for (Bytes wanted(last.page_size), found(last.page_size);;) {
    TRY_ASSIGN(const std::uint64_t pgno, pages.next(wanted));
    if (pgno == 0) return true;
    if (pgno * found.size() > size) return false;
    TRY(copy.read_at((pgno - 1) * found.size(), found));
    if (found != wanted) return false;
  }
}

Result<bool> has_checksum_of(const TempFile& copy, const LastLtxFile& last) {
  if (last.checksum == Checksum{}) return true;
  TRY_ASSIGN(const std::uint64_t size, copy.size());
  Checksum checksum = kEmptyChecksum;
  Bytes page(last.page_size);
  for (std::uint32_t index = 0; index < size / page.size(); ++index) {
    if (Pgno(index + 1) == lock_page(last.page_size)) continue;
    TRY(copy.read_at(index * page.size(), page));
    checksum = ltx::toggle(checksum, ltx::page_crc(Pgno(index + 1), page));
  }
  return checksum == last.checksum;
}

// A LiteFS replica writes a transaction's pages straight into the database file, without a journal. If it
// dies meanwhile, the file has half of the transaction and may still pass an integrity check. Only the LTX
// file, which LiteFS stores first, reveals that. Its checksum does not suffice: it is an XOR of CRCs, in
// which the same change to two pages cancels out.
Result<void> check_against_ltx(const TempFile& copy, const LastLtxFile& last) {
  if (last.path.empty()) return {};
  TRY_ASSIGN(const bool has_pages, has_pages_of(copy, last));
  TRY_ASSIGN(const bool has_checksum, has_checksum_of(copy, last));
  if (has_pages && has_checksum) return {};
  return make_error(Errc::corrupt, "its content does not match " + last.path +
                                       ", so LiteFS stopped in the middle of a transaction; start LiteFS on "
                                       "this directory once and stop it again, or import from another node");
}

}  // namespace

bool is_litefs_directory(const std::string& path) {
  std::error_code error;
  return std::filesystem::is_directory(path + "/dbs", error);
}

Result<void> check_not_part_of_litefs(const std::string& path) {
  std::error_code error;
  const std::filesystem::path given = std::filesystem::canonical(path, error);
  const auto has_litefs_files = [&error](const std::filesystem::path& directory) {
    return std::filesystem::exists(directory / "database", error) &&
           std::ranges::any_of(std::array{"wal", "journal", "ltx"}, [&](const char* name) {
             return std::filesystem::exists(directory / name, error);
           });
  };
  const bool is_part = std::filesystem::is_directory(given, error)
                           ? given.filename() == "dbs" || has_litefs_files(given)
                           : given.filename() == "database" && has_litefs_files(given.parent_path());
  if (!is_part) return {};
  return make_error(Errc::invalid_argument, path +
                                                " is a part of a LiteFS data directory; import the directory "
                                                "that contains dbs/, with --name to choose one database");
}

Result<std::vector<std::string>> list_litefs_databases(const std::string& directory) {
  std::error_code error;
  const std::filesystem::directory_iterator databases(directory + "/dbs", error);
  if (error) return errno_error("list " + directory + "/dbs", error.value());
  std::vector<std::string> names;
  for (const std::filesystem::directory_entry& entry : databases) {
    const std::uintmax_t size = std::filesystem::file_size(entry.path() / "database", error);
    const bool empty = size == 0 || error == std::errc::no_such_file_or_directory;
    const auto last = empty ? read_last_ltx_file(entry.path()) : LastLtxFile{};
    if (!empty || last.has_error() || last->checksum > kEmptyChecksum)
      names.push_back(entry.path().filename());
  }
  std::ranges::sort(names);
  return names;
}

Result<TempFile> copy_litefs_database(const std::string& directory, const std::string& name) {
  const std::string source = directory + "/dbs/" + name;
  TRY_ASSIGN(const LastLtxFile last, read_last_ltx_file(source));
  std::string scratch = directory + "/import-XXXXXX";
  if (::mkdtemp(scratch.data()) == nullptr) return errno_error("create a directory in " + directory, errno);
  const Result<void> linked = link_file_set(source, scratch + "/database");
  Result<TempFile> copy = linked.has_value() ? copy_import_source(scratch + "/database") : linked.error();
  std::error_code ignored;
  std::filesystem::remove_all(scratch, ignored);
  if (copy.has_value()) TRY(check_against_ltx(*copy, last));
  return copy;
}

}  // namespace sluice::cli
