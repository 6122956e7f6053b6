#include "storage/tombstones.h"

#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

constexpr std::size_t kHexDigits = 16;

}  // namespace

Result<Tombstones> read_tombstones(FileSystem& fs, const std::string& path) {
  const auto content = read_file(fs, path, UINT32_MAX);
  if (content.has_error() && content.error().code == Errc::not_found) return Tombstones();
  TRY(content);
  const Error damaged = make_error(
      Errc::corrupt, path + " is damaged; copy it from another node, or start with an empty data directory");
  std::string_view text = as_text(*content);
  if (text.size() < kHexDigits || !text.starts_with(to_hex(ltx::crc64(as_bytes(text.substr(kHexDigits))))))
    return damaged;
  Tombstones tombstones;
  for (text.remove_prefix(kHexDigits); !text.empty();) {
    const std::size_t end = text.find('\0');
    if (end == std::string_view::npos || end <= 2 * kHexDigits) return damaged;
    const auto txid = parse_hex(text.substr(0, kHexDigits));
    const auto epoch = parse_hex(text.substr(kHexDigits, kHexDigits));
    if (!txid || !epoch) return damaged;
    tombstones.emplace(text.substr(2 * kHexDigits, end - 2 * kHexDigits),
                       Tombstone{Txid(*txid), Epoch(*epoch)});
    text.remove_prefix(end + 1);
  }
  return tombstones;
}

Result<void> write_tombstones(FileSystem& fs, const std::string& path, const Tombstones& tombstones) {
  std::string entries;
  for (const auto& [name, tombstone] : tombstones)
    entries += to_hex(tombstone.txid.value()) + to_hex(tombstone.epoch.value()) + name + '\0';
  return write_file_atomically(fs, path, as_bytes(to_hex(ltx::crc64(as_bytes(entries))) + entries));
}

}  // namespace sluice::storage
