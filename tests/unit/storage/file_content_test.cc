// Tests decision 0045: versions of ordinary files by blocks, and moves of directories.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include <csignal>
#include <filesystem>
#include <random>

#include "storage/tree/content/staged_file.h"
#include "storage/tree/manifest/manifest.h"
#include "tests/support/temp_dir.h"

namespace sluice::storage {
namespace {

/// One node's copy of the file "f".
struct Copy {
  Copy() {
    for (const char* name : {"/fs", "/tmp"}) std::filesystem::create_directory(directory.path() + name);
    fd = UniqueFd(::open((directory.path() + "/fs/f").c_str(), O_RDWR | O_CREAT, 0600));
    struct stat st{};
    ::fstat(fd.get(), &st);
    file = table.track("f", st.st_ino);
  }
  int write(ByteRange range, FunctionRef<int()> perform) {
    return table.write(file, Edit::modification, [range] { return range; }, perform);
  }
  Revision publish() { return table.take_version(file, true)->revision(); }

  test::TempDir directory;
  const std::atomic<NodeId> node_id{NodeId(1)};
  FileTable table{real_file_system(), directory.path(), node_id};
  UniqueFd fd;
  FilePtr file;
};

Bytes bytes_of(const Revision& file) {
  Bytes bytes(file.version.size);
  EXPECT_TRUE(file.content->read(0, bytes).has_value());
  return bytes;
}

/// Makes the same random write or truncation in the file and in `model`, often near the edge of a block or
/// group.
void change(Copy& copy, Bytes& model, std::mt19937_64& random) {
  const std::uint64_t edges[] = {0, kBlockBytes, 20 * kBlockBytes, kGroupBytes, model.size(), model.size()};
  const std::uint64_t edge = edges[random() % std::size(edges)];
  const std::uint64_t offset = random() % 2 == 0 ? edge : edge - std::min(edge, random() % 50'000);
  if (random() % 6 == 0) {
    model.resize(offset);
    ASSERT_EQ(copy.write({offset, kEndOfFile},
                         [&] { return ::ftruncate(copy.fd.get(), static_cast<off_t>(offset)); }),
              0);
    return;
  }
  const Bytes data(1 + random() % 70'000, static_cast<std::byte>(random() % 3));
  model.resize(std::max(model.size(), offset + data.size()));
  std::ranges::copy(data, model.begin() + static_cast<std::ptrdiff_t>(offset));
  ASSERT_EQ(copy.write({offset, offset + data.size()},
                       [&] { return write_full(copy.fd.get(), offset, data, "").has_value() ? 0 : EIO; }),
            0);
}

/// Brings `replica` to `file` by the digests of its blocks. Returns the number of bytes that it has needed.
std::uint64_t replicate(Copy& primary, const Revision& file, Copy& replica) {
  const FileTable::View own = replica.table.find("f");
  StagedFile staged(replica.table, real_file_system(), replica.table.temporary_path(), file.version,
                    own.revision());
  EXPECT_TRUE(staged.open().has_value());
  std::uint64_t needed = 0;
  for (const std::uint64_t index : differing_groups(file.version, staged.base())) {
    const auto wanted = staged.plan_group(index, *primary.table.blocks().blocks_of(file, index));
    for (const ByteRange& range : *wanted) {
      Bytes piece(range.size());
      EXPECT_TRUE(file.content->read(range.begin, piece).has_value() &&
                  staged.write(range.begin, piece).has_value());
      needed += piece.size();
    }
  }
  EXPECT_TRUE(staged.check().has_value());
  const ContentPtr content = staged.finish();
  if (*replica.table.patch(own.file, content, file.version)) return needed;
  const auto rename = [](const confined::Path&, FunctionRef<int()> perform) {
    return perform() == 0 ? Result<void>() : errno_error("", EIO);
  };
  EXPECT_TRUE(replica.table.install("f", content, file.version, {}, rename).has_value());
  return needed;
}

TEST(FileContent, VersionsKeepTheirBytesAndReachAReplica) {
  std::mt19937_64 random(1);
  Copy primary;
  Copy replica;
  Bytes model;
  std::pair<Revision, Bytes> earlier;
  for (int round = 0; round < 60 && !HasFailure(); ++round) {
    for (std::uint64_t changes = 1 + random() % 3; changes != 0; --changes) change(primary, model, random);
    const Revision file = primary.publish();
    Hasher whole;
    whole.update(0, model);
    ASSERT_EQ(file.version.digest, whole.finish(model.size())) << round;
    const Revision former = replica.table.find("f").revision();
    replicate(primary, file, replica);
    ASSERT_TRUE(*read_file(real_file_system(), replica.directory.path() + "/fs/f", SIZE_MAX) == model)
        << round;
    if (round != 0) {
      ASSERT_TRUE(bytes_of(earlier.first) == earlier.second && bytes_of(former) == earlier.second) << round;
    }
    earlier = {file, model};
  }
}

TEST(FileContent, HolesAndUnchangedBlocksCostNothing) {
  Copy primary;
  Copy replica;
  for (const std::uint64_t offset :
       {std::uint64_t{8} << 40, std::uint64_t{5} << 30, (std::uint64_t{5} << 30) + 9}) {
    ASSERT_EQ(
        primary.write(
            {offset, offset + 1},
            [&] { return ::pwrite(primary.fd.get(), "x", 1, static_cast<off_t>(offset)) == 1 ? 0 : errno; }),
        0);
    EXPECT_LE(replicate(primary, primary.publish(), replica), kBlockBytes);
    struct stat st{};
    ASSERT_EQ(::stat((replica.directory.path() + "/fs/f").c_str(), &st), 0);
    EXPECT_LT(st.st_blocks, 1000);
  }
}

TEST(FileContent, ReplicaThatHasLostItsVersionReceivesTheNextOneWhole) {
  Copy primary;
  Copy replica;
  const auto write_and_replicate = [&](const Bytes& data) {
    const auto write = [&] { return write_full(primary.fd.get(), 0, data, "").has_value() ? 0 : EIO; };
    EXPECT_EQ(primary.write({0, data.size()}, write), 0);
    return replicate(primary, primary.publish(), replica);
  };
  write_and_replicate(Bytes(3 * kBlockBytes, std::byte{1}));
  // This is how an overwrite fails on a full disk.
  const auto unusable = [&] { return confined::absolute(replica.directory.path() + "/missing/copy"); };
  ASSERT_TRUE(replica.table.find("f").content->preserve({0, 1}, unusable).has_error());
  EXPECT_EQ(write_and_replicate(Bytes(1, std::byte{2})), 3 * kBlockBytes);
  EXPECT_TRUE(bytes_of(replica.table.find("f").revision()) == bytes_of(primary.publish()));
}

/// Starts to overwrite both ends of `replica`'s file with those of `file`, and is killed after the first.
void crash_in_overwrite(Copy& replica, const Revision& file) {
  const rlimit limit{file.version.size / 2, file.version.size / 2};
  ::setrlimit(RLIMIT_FSIZE, &limit);
  (void)std::signal(SIGXFSZ, [](int) { ::_exit(7); });
  (void)RedoLog(real_file_system(), replica.directory.path())
      .overwrite(replica.fd.get(), "f", *file.content,
                 {{0, kBlockBytes}, {file.version.size - kBlockBytes, file.version.size}});
}

TEST(RedoLog, CrashLeavesOneWholeVersion) {
  const Bytes before(20 * kBlockBytes, std::byte{'a'});
  Bytes after = before;
  after.front() = after.back() = std::byte{'b'};
  for (const bool is_log_torn : {false, true}) {
    Copy primary;
    Copy replica;
    const auto content = [&] {
      return *read_file(real_file_system(), replica.directory.path() + "/fs/f", SIZE_MAX);
    };
    ASSERT_TRUE(write_full(primary.fd.get(), 0, after, "").has_value());
    ASSERT_TRUE(write_full(replica.fd.get(), 0, before, "").has_value());
    const Revision file = primary.publish();
    const pid_t child = ::fork();
    if (child == 0) {
      crash_in_overwrite(replica, file);
      ::_exit(0);
    }
    int status = 0;
    ASSERT_EQ(::waitpid(child, &status, 0), child);
    ASSERT_EQ(WEXITSTATUS(status), 7);
    ASSERT_TRUE(content() != before && content() != after);
    if (is_log_torn) {  // the file is written only after the log's sync
      const std::string log = replica.directory.path() + "/file-redo";
      std::filesystem::resize_file(log, std::filesystem::file_size(log) - 100);
      ASSERT_TRUE(write_full(replica.fd.get(), 0, before, "").has_value());
    }
    ASSERT_TRUE(replica.table.recover().has_value());
    EXPECT_TRUE(content() == (is_log_torn ? before : after));
  }
}

TEST(DirectoryMoves, ReadersEndWithTheSameEntriesHoweverFarTheyLag) {
  std::mt19937_64 random(1);
  const auto any_path = [&random] {
    std::string path(1, static_cast<char>('a' + random() % 3));
    while (random() % 2 == 0) path += std::string("/") + static_cast<char>('a' + random() % 3);
    return path;
  };
  Manifest source;
  Manifest moving;
  Manifest expanding;
  source.apply({.complete = true, .entries = {{"", {EntryType::directory}}}});
  Manifest::Cursor cursor = 0;
  for (std::uint32_t step = 1; step < 5000; ++step) {
    const DirectoryMove move{any_path(), any_path()};
    if (random() % 3 != 0)
      source.apply({.entries = {{move.from, random() % 4 == 0 ? ManifestEntry()
                                                              : ManifestEntry{EntryType::directory, step}}}});
    else if (!is_at_or_below(move.from, move.to) && !is_at_or_below(move.to, move.from))
      source.apply({.moves = {move}});
    const auto read = random() % 8 == 0 ? source.read(cursor) : std::nullopt;
    if (!read) continue;
    const Bytes encoded = encode_manifest_update(*read);
    ByteView rest = encoded;
    ManifestUpdate update = *decode_manifest_update(rest);
    moving.apply(update);
    update.entries.merge(expanding.expand(std::exchange(update.moves, {})));
    expanding.apply(update);
    ASSERT_TRUE(moving.subtree("") == source.subtree("") && expanding.subtree("") == source.subtree(""))
        << step;
    ASSERT_EQ(source.size_bytes(), expanding.size_bytes());
  }
}

TEST(FileEvents, OutdatedViewDropsNoLaterWrite) {
  for (const FileEvent event : {FileEvent::writes_dropped, FileEvent::no_longer_ordinary}) {
    Copy copy;
    copy.write({0, 1}, [] { return 0; });
    const FileTable::View seen = copy.table.view(copy.file);
    copy.write({1, 2}, [] { return 0; });
    copy.table.apply(seen, event);
    EXPECT_TRUE(copy.table.view(copy.file).has_changed());
    copy.table.apply(copy.table.view(copy.file), event);
    EXPECT_FALSE(copy.table.view(copy.file).has_changed());
  }
}

TEST(FileContent, UnawaitedPublicationSkipsAFileThatItsWriterHasEmptied) {
  Copy copy;
  const auto resize = [&copy](off_t size, std::uint64_t from) {
    return copy.write({from, kEndOfFile}, [&] { return ::ftruncate(copy.fd.get(), size); });
  };
  const auto takes_version = [&copy](bool has_writer) {
    const auto is_open = [has_writer](const std::string&) { return has_writer; };
    return copy.table.take_version_unless_half_saved(copy.file, false, is_open)->file != nullptr;
  };
  ASSERT_EQ(resize(100, 0), 0);
  EXPECT_TRUE(takes_version(true));
  ASSERT_EQ(resize(0, 0), 0);
  EXPECT_FALSE(takes_version(true));
  EXPECT_TRUE(copy.table.view(copy.file).has_changed());
  EXPECT_TRUE(takes_version(false));
}

}  // namespace
}  // namespace sluice::storage
