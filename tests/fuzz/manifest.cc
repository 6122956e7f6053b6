// Decodes arbitrary bytes as a sequence of manifest updates. An accepted update must stay inside the mount,
// survive encoding, and give a manifest that a downstream replica can decode and reproduce.
#include "storage/tree/manifest/manifest.h"

#include <filesystem>

#include "base/check.h"
#include "storage/ltx/checksum.h"
#include "tests/fuzz/fuzz_input.h"

using namespace sluice;
using namespace sluice::storage;

namespace {

void check_entry(const std::string& path, const ManifestEntry& entry) {
  CHECK(path.size() <= kMaxManifestPath && entry.target.size() <= kMaxManifestPath);
  CHECK((path + entry.target).find('\0') == std::string::npos);
  CHECK((entry.mode & ~03777u) == 0);
  const std::filesystem::path parsed(path);
  CHECK(parsed.is_relative());
  for (const std::filesystem::path& part : parsed) CHECK(!part.empty() && part != "." && part != "..");
}

void check_round_trip(const ManifestUpdate& update) {
  const Bytes encoded = encode_manifest_update(update);
  ByteView input(encoded);
  const auto decoded = decode_manifest_update(input);
  CHECK(decoded.has_value() && *decoded == update && input.empty());
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  fuzz::Input in(data, size);
  const bool add_checksum = in.byte() % 2 == 0;  // mutations rarely produce a valid one
  Bytes bytes(in.rest().begin(), in.rest().end());
  if (add_checksum) {
    bytes.resize(bytes.size() + sizeof(std::uint64_t));
    store_be<std::uint64_t>(bytes.data() + in.rest().size(), ltx::crc64(in.rest()));
  }
  ManifestUpdate initial;
  initial.entries[""].type = EntryType::directory;
  initial.entries["a.db"].type = EntryType::database;
  Manifest manifest;
  manifest.apply(initial);
  Manifest downstream;
  Manifest::Cursor cursor = 0;
  for (ByteView input(bytes);;) {
    if (const auto forwarded = manifest.read(cursor)) {
      check_round_trip(*forwarded);
      downstream.apply(*forwarded);
    }
    CHECK(downstream.subtree("") == manifest.subtree("") && downstream.size_bytes() == manifest.size_bytes());
    const std::size_t before = input.size();
    const auto update = decode_manifest_update(input);
    if (update.has_error()) {
      CHECK(update.error().code == Errc::corrupt && input.size() == before);
      return 0;
    }
    CHECK(input.size() < before);
    for (const auto& [path, entry] : update->entries) check_entry(path, entry);
    check_round_trip(*update);
    manifest.apply(*update);
  }
}
