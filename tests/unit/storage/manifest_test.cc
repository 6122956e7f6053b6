#include <gtest/gtest.h>

#include <filesystem>

#include "storage/tree/manifest/manifest_file.h"
#include "tests/support/temp_dir.h"

namespace sluice::storage {
namespace {

ManifestEntry directory_entry(std::uint32_t uid = 1) {
  return {EntryType::directory, uid, 2, 02750, {}};
}

ManifestUpdate sample_manifest() {
  ManifestUpdate update{{Epoch(3), 1}, true, {}};
  update.entries[""] = update.entries["d"] = directory_entry();
  update.entries["d/\xff.db"] = update.entries["d0"] = {EntryType::database, 3, 4, 0640, {}};
  update.entries["d0"].listed_at = {Epoch(2), Txid(7)};
  update.entries["e"] = {.type = EntryType::file, .file = {.id = 8, .author = NodeId(9)}};
  update.entries["d.link"] = {EntryType::symlink, 5, 6, 0777, "../target"};
  return update;
}

ManifestUpdate one_change(const std::string& path, const ManifestEntry& entry) {
  ManifestUpdate update{{Epoch(3), 2}, false, {}};
  update.entries[path] = entry;
  return update;
}

Result<ManifestUpdate> decode_update(ByteView bytes) {
  return decode_manifest_update(bytes);
}

TEST(ManifestFormat, RoundTripsAndDetectsDamage) {
  const Bytes encoded = encode_manifest_update(sample_manifest());
  EXPECT_TRUE(decode_update(encoded).value() == sample_manifest());
  for (std::size_t i = 0; i < encoded.size(); ++i) {
    Bytes damaged = encoded;
    damaged[i] ^= std::byte{0x41};
    EXPECT_TRUE(decode_update(damaged).has_error()) << i;
    EXPECT_TRUE(decode_update(ByteView(encoded).first(i)).has_error()) << i;
  }
}

TEST(ManifestFormat, RejectsUnsafeEntries) {
  const auto rejected = [](const std::string& path, const ManifestEntry& entry) {
    return decode_update(encode_manifest_update(one_change(path, entry))).has_error();
  };
  EXPECT_FALSE(rejected("a/..b", directory_entry()));
  for (const char* path : {"/etc", "..", "a/../..", "a//b", "a/", "."})
    EXPECT_TRUE(rejected(path, directory_entry())) << path;
  EXPECT_TRUE(rejected(std::string("..\0a", 4), directory_entry()));
  EXPECT_TRUE(rejected("", {EntryType::symlink, 0, 0, 0777, "/"}));
  EXPECT_TRUE(rejected("a", {EntryType::database, 0, 0, 04755, {}}));
}

TEST(Manifest, SubtreeExcludesSimilarNames) {
  Manifest manifest;
  manifest.apply(sample_manifest());
  EXPECT_EQ(manifest.subtree("d").size(), 2u);
}

TEST(Manifest, TracksItsEncodedSize) {
  Manifest manifest;
  manifest.apply(sample_manifest());
  manifest.apply(one_change("d.link", directory_entry()));
  manifest.apply(one_change("d0", {}));
  Manifest::Cursor cursor = 0;
  EXPECT_EQ(manifest.size_bytes() + encode_manifest_update({}).size(),
            encode_manifest_update(manifest.read(cursor).value()).size());
}

TEST(Manifest, ReaderGetsOnlyChangesUnlessFarBehind) {
  Manifest manifest;
  Manifest::Cursor cursor = 0;
  manifest.apply(sample_manifest());
  EXPECT_TRUE(manifest.read(cursor) == sample_manifest());
  manifest.apply(sample_manifest());
  EXPECT_FALSE(manifest.read(cursor).has_value());
  manifest.apply(one_change("d0", {}));
  EXPECT_TRUE(manifest.read(cursor) == one_change("d0", {}));
  for (std::uint32_t uid = 0; uid < 2000; ++uid) manifest.apply(one_change("d", directory_entry(uid)));
  EXPECT_TRUE(manifest.read(cursor).value().complete);
}

TEST(Manifest, PassesOnTheNewestFormerEntries) {
  Manifest manifest;
  Manifest::Cursor cursor = 0;
  manifest.apply(sample_manifest());
  (void)manifest.read(cursor);
  for (int i = 0; i < 5000; ++i) {
    ManifestUpdate update = one_change("", directory_entry());
    update.former[std::to_string(i)] = {EntryType::database, 3, 4, 0640, {}};
    manifest.apply(decode_update(encode_manifest_update(update)).value());
    ASSERT_TRUE(manifest.read(cursor) == update);
  }
  cursor = 0;
  const ManifestEntries former = manifest.read(cursor).value().former;
  EXPECT_TRUE(former.contains("1000") && former.contains("4999"));
  EXPECT_FALSE(former.contains("0"));
}

TEST(ManifestFile, ContinuesAfterATornUpdate) {
  const test::TempDir directory;
  const std::string path = directory.path() + "/manifest";
  const auto reopen_and_apply = [&](const ManifestUpdate& update) {
    ManifestFile file(real_file_system(), path, [] { return Result<void>(); });
    EXPECT_FALSE(file.load().has_error());
    const std::uint32_t before = file.manifest().find("d").uid;
    file.manifest().apply(update);
    file.save();
    return before;
  };
  EXPECT_EQ(reopen_and_apply(sample_manifest()), 0u);
  EXPECT_EQ(reopen_and_apply(one_change("d", directory_entry(7))), 1u);
  EXPECT_EQ(reopen_and_apply(one_change("d", directory_entry(8))), 7u);
  std::filesystem::resize_file(path, std::filesystem::file_size(path) - 1);
  EXPECT_EQ(reopen_and_apply(one_change("d", directory_entry(9))), 7u);
  EXPECT_EQ(reopen_and_apply(sample_manifest()), 9u);
}

TEST(ManifestFile, NextProcessKnowsTheFilesThatWereNotSynced) {
  const test::TempDir directory;
  const std::string path = directory.path() + "/manifest";
  Result<void> files_outcome;
  ManifestFile file(real_file_system(), path, [&] { return files_outcome; });
  const auto list_file = [&](const std::string& name) {
    file.manifest().apply(one_change(name, {EntryType::file, 0, 0, 0600}));
    file.save();
  };
  const auto unsynced_after_restart = [&] {
    ManifestFile next(real_file_system(), path, [] { return Result<void>(); });
    EXPECT_FALSE(next.load().has_error());
    EXPECT_EQ(next.manifest().version(), file.manifest().version());
    return next.unsynced_at_load();
  };
  file.manifest().apply(sample_manifest());
  list_file("in the complete update");
  list_file("first");
  EXPECT_EQ(unsynced_after_restart(), std::set<std::string>{"first"});
  EXPECT_FALSE(file.sync().has_error());
  EXPECT_TRUE(unsynced_after_restart().empty());
  list_file("second");
  files_outcome = make_error(Errc::io, "the disk fails");
  EXPECT_TRUE(file.sync().has_error());
  EXPECT_EQ(unsynced_after_restart(), std::set<std::string>{"second"});
}

}  // namespace
}  // namespace sluice::storage
