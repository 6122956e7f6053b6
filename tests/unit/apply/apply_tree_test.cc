// Tests the directories and permissions that a replica has after renames and removals (I13).
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "storage/recovery/renames.h"
#include "storage/tree/file_placement.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/manifest_applier.h"
#include "storage/tree/manifest_recorder.h"
#include "storage/tree/ordinary_files.h"
#include "storage/tree/placement.h"
#include "tests/support/fault_fs.h"
#include "tests/unit/apply/support.h"

namespace sluice::storage::apply_test {
namespace {

namespace fs = std::filesystem;

/// `primary` receives its databases like a replica. The tests change its tree and record that, as capture
/// does.
class ApplyTree : public testing::Test {
 protected:
  ChangeSet create_on_primary(const std::string& name, unsigned mode) {
    Source source(dir.path() + "/source" + std::to_string(++sources), 4096, "WAL");
    create_accounts(source.sql(), 10 * sources);
    ChangeSet change = source.next();
    EXPECT_TRUE(primary.apply(name, change).has_value());
    fs::permissions(primary.path(name), fs::perms(mode));
    recorder.record_subtree("");
    return change;
  }

  void create(const std::string& name, unsigned mode) {
    const ChangeSet change = create_on_primary(name, mode);
    send_manifest();
    ASSERT_TRUE(replica.apply(name, change).has_value());
  }

  void send_manifest() {
    if (const auto update = primary.store().manifest().read(cursor)) {
      ASSERT_TRUE(replica.replica().apply_manifest(*update, replica.store().epochs().promised()).has_value());
    }
  }

  /// Lists the rename of a database whose file has moved. The primary fails before it logs the target.
  void list_rename(const std::string& from, const std::string& to) {
    Store& store = primary.store();
    recorder.record_renames(
        {describe_rename(*store.find(from), *store.open_database(to).value(), Epoch(1), 1)});
  }

  void move_database(const std::string& from, const std::string& to) {
    fs::rename(primary.path(from), primary.path(to));
    list_rename(from, to);
  }

  /// Makes the replica complete the renames and publish its tree, as a start in the primary's role does.
  void promote() {
    send_manifest();
    replica.replica().stop();
    ASSERT_TRUE(Replica::recover(replica.store()).has_value());
    ASSERT_TRUE(complete_renames(replica.store()).has_value());
    ManifestRecorder(replica.store(), Epoch(2)).record_subtree("");
  }

  void make_directory(const std::string& path) {
    fs::create_directories(primary.path(path));
    recorder.record_subtree("");
    send_manifest();
  }

  void remove_directory(const std::string& path) {
    fs::remove_all(primary.path(path));
    recorder.record_subtree(path);
    send_manifest();
  }

  void write_on_replica(const std::string& path) { std::ofstream(replica.path(path)) << "content"; }
  ManifestEntry published(const std::string& path) { return replica.store().manifest().find(path); }

  std::vector<std::string> lost_and_found() {
    std::vector<std::string> names;
    for (const auto& entry : fs::recursive_directory_iterator(replica.data_dir() + "/lost+found"))
      if (entry.is_regular_file()) names.push_back(entry.path().filename());
    return names;
  }

  TempDir dir;
  ReplicaNode primary{dir.path() + "/primary"};
  test::FaultFileSystem replica_disk;
  ReplicaNode replica{dir.path() + "/replica", {}, replica_disk};
  ManifestRecorder recorder{primary.store(), Epoch(1)};
  Manifest::Cursor cursor = 0;
  int sources = 0;
};

// Without its version, the client's append would never reach another node.
TEST_F(ApplyTree, PlacingAVersionKeepsOneThatAClientPublishesMeanwhile) {
  FileTable& table = primary.store().files();
  const auto append_and_publish = [&](const char* text) {
    std::ofstream(primary.path("log"), std::ios::app) << text;
    struct stat st{};
    EXPECT_EQ(::stat(primary.path("log").c_str(), &st), 0);
    const FilePtr file = table.track("log", st.st_ino);
    MutexLock lock(file->publication_mutex());
    return table.take_version(file, false).value();
  };
  const FileTable::View first = append_and_publish("first");
  ManifestEntry entry{EntryType::file, ::geteuid(), ::getegid(), 0644, {}, first.version, first.content};
  const Placement placement{primary.store(), nullptr};
  const auto meanwhile = [&](const std::string&) {
    append_and_publish(", second");
    return false;
  };
  ASSERT_TRUE(FilePlacement{placement}.put("link", entry, meanwhile).has_value());
  EXPECT_EQ(table.find("log").version.size, std::string_view("first, second").size());
}

TEST_F(ApplyTree, CompletedRenameKeepsTheMode) {
  create("a.db", 0664);
  move_database("a.db", "b.db");
  promote();
  EXPECT_EQ(published("b.db").mode, 0664u);
}

TEST_F(ApplyTree, CompletedRenameDoesNotTakeTheModeOfTheReplacedDatabase) {
  create("a.db", 0640);
  create("b.db", 0666);
  move_database("a.db", "b.db");
  promote();
  EXPECT_EQ(published("a.db").type, EntryType::absent);
  EXPECT_EQ(published("b.db").mode, 0640u);
}

TEST_F(ApplyTree, CompletedRenameOfADirectoryMovesAllOfIt) {
  create("old/sub/a.db", 0664);
  fs::permissions(primary.path("old"), fs::perms(0750));
  make_directory("old/empty");
  fs::rename(primary.path("old"), primary.path("new"));
  list_rename("old/sub/a.db", "new/sub/a.db");
  promote();
  EXPECT_EQ(published("new").mode, 0750u);
  EXPECT_EQ(published("new/sub/a.db").mode, 0664u);
  EXPECT_EQ(published("new/empty").type, EntryType::directory);
  EXPECT_EQ(published("old").type, EntryType::absent);
}

TEST_F(ApplyTree, ScanKeepsTheTargetOfARenameThatIsNotLoggedYet) {
  create("a.db", 0664);
  move_database("a.db", "b.db");
  recorder.record_subtree("");
  promote();
  EXPECT_EQ(published("b.db").mode, 0664u);
}

TEST_F(ApplyTree, UpdateThatDropsOldRenamesListsTheTarget) {
  create("old/a.db", 0664);
  create("other.db", 0644);
  Manifest& manifest = primary.store().manifest();
  manifest.apply({manifest.version(), false, {}, Renames(600, {1, "x.db", Txid(1), "y.db", {}})});
  fs::rename(primary.path("old"), primary.path("new"));
  list_rename("old/a.db", "new/a.db");
  EXPECT_LT(manifest.renames()->size(), 600u);
  EXPECT_EQ(manifest.find("new/a.db").mode, 0664u);
  EXPECT_EQ(manifest.find("other.db").mode, 0644u);
  EXPECT_TRUE(manifest.subtree("old").empty());
}

TEST_F(ApplyTree, LeftoverSideFilesDoNotKeepARemovedDirectory) {
  make_directory("d/sub");
  Source source(dir.path() + "/deleted.db", 4096, "WAL");
  create_accounts(source.sql(), 10);
  ASSERT_TRUE(replica.apply("d/sub/deleted.db", source.next()).has_value());
  ASSERT_TRUE(replica.apply("d/sub/deleted.db", source.remove()).has_value());
  for (const char* path : {"d/sub/deleted.db-wal", "d/sub/deleted.db-shm", "d/unknown.db-wal"})
    write_on_replica(path);
  fs::resize_file(replica.path("d/sub/deleted.db-wal"), 4152);  // one frame
  remove_directory("d");
  EXPECT_FALSE(exists(replica.path("d")));
  std::vector<std::string> saved = lost_and_found();
  std::ranges::sort(saved);
  EXPECT_EQ(saved, (std::vector<std::string>{"deleted.db-wal", "unknown.db-wal"}));
  promote();
  EXPECT_EQ(published("d").type, EntryType::absent);
}

TEST_F(ApplyTree, DeletedDatabaseDoesNotMoveWithItsDirectory) {
  struct Listener : ReplicaListener {
    void on_progress(const std::string& /*name*/) override {
      if (before_removal) std::exchange(before_removal, nullptr)();
    }
    std::function<void()> before_removal;
  } listener;
  ReplicaOptions options;
  options.listener = &listener;
  ReplicaNode node(dir.path() + "/node", options);
  const auto send_manifest_to_node = [&] {
    const ManifestUpdate update = primary.store().manifest().read(cursor).value();
    ASSERT_TRUE(node.replica().apply_manifest(update, node.store().epochs().promised()).has_value());
  };
  fs::create_directory(primary.path("old"));
  recorder.record_subtree("");
  send_manifest_to_node();
  Source source(dir.path() + "/deleted.db", 4096, "WAL");
  create_accounts(source.sql(), 10);
  ASSERT_TRUE(node.apply("old/a.db", source.next()).has_value());

  fs::rename(primary.path("old"), primary.path("new"));
  recorder.record_move("old", "new");
  listener.before_removal = send_manifest_to_node;
  ASSERT_TRUE(node.apply("old/a.db", source.remove()).has_value());
  EXPECT_TRUE(fs::is_empty(node.path("new")));
  EXPECT_FALSE(exists(node.path("old")));
}

TEST_F(ApplyTree, LeftoverSideFilesDoNotKeepADirectoryThatItsLastDatabaseLeaves) {
  create("old/a.db", 0644);
  write_on_replica("old/unknown.db-shm");
  fs::rename(primary.path("old"), primary.path("new"));
  list_rename("old/a.db", "new/a.db");
  recorder.record_subtree("");
  send_manifest();
  const Rename rename = replica.store().manifest().renames()->back();
  ASSERT_TRUE(replica.replica().rename(rename.to, rename.first.pos).has_value());
  EXPECT_FALSE(exists(replica.path("old")));
}

TEST_F(ApplyTree, LocalFilesKeepARemovedDirectory) {
  make_directory("d/one");
  make_directory("d/two");
  const auto files = {"d/one/local.db", "d/one/local.db-wal", "d/two/local-journal"};
  for (const char* path : files) write_on_replica(path);
  make_directory("d/three");
  write_on_replica("d/three/gone.db-journal");
  remove_directory("d");
  for (const char* path : files) EXPECT_TRUE(exists(replica.path(path))) << path;
  EXPECT_FALSE(exists(replica.path("d/three")));
  EXPECT_EQ(lost_and_found().size(), 1u);
}

TEST_F(ApplyTree, RemovedDirectoryKeepsTheSideFilesOfAnArrivingDatabase) {
  create("a.db", 0644);
  make_directory("d");
  move_database("a.db", "d/a.db");
  send_manifest();
  ASSERT_TRUE((Placement{replica.store()}.prepare_move("a.db", "d/a.db", 4096).has_value()));
  remove_directory("d");
  EXPECT_TRUE(exists(replica.path("d/a.db-wal")));
}

TEST_F(ApplyTree, PromotionRestoresTheModeOfADatabaseWhoseReplacementNeverArrived) {
  const ChangeSet change = create_on_primary("a.db", 0664);
  create_on_primary("b.db", 0640);
  move_database("b.db", "a.db");
  send_manifest();
  ASSERT_TRUE(replica.apply("a.db", change).has_value());
  EXPECT_EQ(fs::status(replica.path("a.db")).permissions(), fs::perms(0600));
  promote();
  EXPECT_EQ(published("a.db").mode, 0664u);
}

TEST_F(ApplyTree, PromotionGivesADatabaseToNoLaterUserOfItsName) {
  const ChangeSet change = create_on_primary("a.db", 0644);
  for (const uid_t user : {4001u, 4002u}) {
    std::ofstream(primary.path("a.db"), std::ios::app).close();
    ASSERT_EQ(::chown(primary.path("a.db").c_str(), user, user), 0);
    recorder.record_subtree("");
    remove_directory("a.db");
  }
  ASSERT_TRUE(replica.apply("a.db", change).has_value());
  promote();
  EXPECT_EQ(std::pair(published("a.db").uid, published("a.db").mode), std::pair(::geteuid(), 0600u));
}

TEST_F(ApplyTree, PromotionGivesADatabaseNoRightsOfALaterOneOfItsName) {
  create("a.db", 0640);
  remove_directory("a.db");
  std::ofstream(primary.path("a.db")).close();
  fs::permissions(primary.path("a.db"), fs::perms(0666));
  recorder.record_subtree("");
  send_manifest();
  remove_directory("a.db");
  promote();
  EXPECT_EQ(published("a.db").mode, 0640u);
}

TEST_F(ApplyTree, PromotionKeepsADeletedDatabasePrivateInADirectoryThatWasOpenedSince) {
  const auto set_mode = [this](const std::string& directory, unsigned mode) {
    fs::permissions(primary.path(directory), fs::perms(mode));
    recorder.record_subtree("");
    send_manifest();
  };
  for (const std::string name : {"a.db", "d/a.db", "d/later.db"}) create(name, 0644);
  set_mode("", 0700);
  remove_directory("a.db");
  set_mode("", 0755);
  set_mode("d", 0700);
  remove_directory("d/a.db");
  set_mode("d", 0755);
  remove_directory("d/later.db");
  promote();
  EXPECT_EQ(published("a.db").mode, 0600u);
  EXPECT_EQ(published("d/a.db").mode, 0600u);
  EXPECT_EQ(published("d/later.db").mode, 0644u);
}

class DeletedRows : public ApplyTree {
 protected:
  /// Creates d/a.db on both nodes. Only the primary deletes its rows, and then gives `opened` the mode 0755.
  ChangeSet delete_rows_and_open(const std::string& opened) {
    Source source(dir.path() + "/rows.db", 4096, "WAL");
    create_accounts(source.sql(), 10);
    const ChangeSet with_rows = source.next();
    EXPECT_TRUE(primary.apply("d/a.db", with_rows).has_value());
    for (const std::string path : {"", "d", "d/a.db"})
      fs::permissions(primary.path(path), fs::perms(path == opened ? 0700 : 0755));
    recorder.record_subtree("");
    send_manifest();
    EXPECT_TRUE(replica.apply("d/a.db", with_rows).has_value());
    source.sql().exec("DELETE FROM account");
    ChangeSet without_rows = source.next();
    EXPECT_TRUE(primary.apply("d/a.db", without_rows).has_value());
    fs::permissions(primary.path(opened), fs::perms(0755));
    recorder.record_attributes(opened);
    send_manifest();
    return without_rows;
  }

  void expect_hidden_until_the_deletion_arrives(const std::string& opened) {
    const ChangeSet without_rows = delete_rows_and_open(opened);
    EXPECT_EQ(fs::status(replica.path("d/a.db")).permissions() & fs::perms(0077), fs::perms::none);
    ASSERT_TRUE(replica.apply("d/a.db", without_rows).has_value());
    EXPECT_EQ(fs::status(replica.path("d/a.db")).permissions(),
              fs::status(primary.path("d/a.db")).permissions());
  }
};

TEST_F(DeletedRows, StayHiddenWhenTheirDatabaseIsOpened) {
  expect_hidden_until_the_deletion_arrives("d/a.db");
}

TEST_F(DeletedRows, StayHiddenWhenTheirDirectoryIsOpened) {
  expect_hidden_until_the_deletion_arrives("d");
}

TEST_F(DeletedRows, StayHiddenWhenTheRootIsOpened) {
  expect_hidden_until_the_deletion_arrives("");
}

TEST_F(DeletedRows, StayHiddenIfAPromotionBringsThemBack) {
  delete_rows_and_open("d/a.db");
  promote();
  EXPECT_EQ(published("d/a.db").mode & 0077, 0u);
}

TEST_F(DeletedRows, KeepNoChmodFromAPromotedReplicaThatHasTheirDeletion) {
  ASSERT_TRUE(replica.apply("d/a.db", delete_rows_and_open("d/a.db")).has_value());
  promote();
  EXPECT_EQ(published("d/a.db").mode & 0044, 0044u);
}

TEST_F(ApplyTree, DatabaseThatARenameReplacesStaysPrivateWhenItsDirectoryIsOpened) {
  for (const std::string directory : {"d", ""}) {
    const std::string name = fs::path(directory) / "a.db";
    create(name, 0644);
    create(name + ".new", 0644);
    fs::permissions(primary.path(directory), fs::perms(0700));
    move_database(name + ".new", name);
    send_manifest();
    EXPECT_EQ(fs::status(replica.path(name)).permissions(), fs::perms(0644)) << "its readers continue";
    fs::permissions(primary.path(directory), fs::perms(0755));
    recorder.record_attributes(directory);
    send_manifest();
    EXPECT_EQ(fs::status(replica.path(name)).permissions(), fs::perms(0600)) << name;
  }
}

TEST_F(ApplyTree, ReplacedDatabaseStaysPrivateOnAPartialReplicaThatHasDiverged) {
  create("d/a.db", 0644);
  fs::permissions(primary.path("d"), fs::perms(0700));
  make_directory("d");
  Manifest& manifest = replica.store().manifest();
  Rename rename{.last = Txid(1), .to = "d/a.db", .first = replica.store().find("d/a.db")->state()};
  rename.first.epoch = Epoch(2);  // its TXID is not ahead
  rename.first.identity = DatabaseId(rename.first.identity.value() ^ 1);
  ManifestUpdate update{
      .version = manifest.version(), .entries = {{"d", manifest.find("d")}}, .renames = {rename}};
  update.entries["d"].mode = 0755;
  const Bytes encoded = encode_manifest_update(update);
  ByteView input = encoded;
  const auto decoded = decode_manifest_update(input);
  ASSERT_TRUE(
      replica.replica().apply_manifest(decoded.value(), replica.store().epochs().promised()).has_value());
  EXPECT_EQ(fs::status(replica.path("d/a.db")).permissions(), fs::perms(0600));
}

TEST_F(ApplyTree, ModeReachesADatabaseWhoseRenameANewPrimaryHasRepeated) {
  create("a.db", 0644);
  Manifest& manifest = replica.store().manifest();
  Rename rename{
      .from = "b.db", .last = Txid(1), .to = "a.db", .first = replica.store().find("a.db")->state()};
  rename.first.epoch = Epoch(2);
  ManifestUpdate update{
      .version = manifest.version(), .entries = {{"a.db", manifest.find("a.db")}}, .renames = {rename}};
  update.entries["a.db"].mode = 0600;
  ASSERT_TRUE(replica.replica().apply_manifest(update, replica.store().epochs().promised()).has_value());
  EXPECT_EQ(fs::status(replica.path("a.db")).permissions(), fs::perms(0600));
}

TEST_F(ApplyTree, SnapshotOfADeletedSuccessorDoesNotBelongToTheFormerOwner) {
  const auto give_to = [this](uid_t user) {
    std::ofstream(primary.path("a.db"), std::ios::app).close();
    ASSERT_EQ(::chown(primary.path("a.db").c_str(), user, user), 0);
    recorder.record_subtree("");
  };
  const auto owner_for = [this](const DatabaseState& next) {
    PlainDirAccess access(replica.store().fs_dir());
    EXPECT_TRUE(ManifestApplier({replica.store(), &access}).prepare_overwrite("a.db", next).has_value());
    return replica.store().stat("a.db").transform([](const struct stat& st) { return st.st_uid; });
  };
  create("a.db", 0644);
  give_to(4001);
  send_manifest();
  remove_directory("a.db");
  fs::permissions(replica.path("a.db"), fs::perms(0644));  // as a rename over it leaves it
  DatabaseState successor = replica.store().find("a.db")->state();
  successor.identity = DatabaseId(successor.identity.value() ^ 1);
  EXPECT_EQ(owner_for(successor), 4001u) << "no other user has had the name";
  EXPECT_EQ(fs::status(replica.path("a.db")).permissions(), fs::perms(0600));
  give_to(4002);
  remove_directory("a.db");
  EXPECT_EQ(owner_for(replica.store().find("a.db")->state()), 4001u);
  EXPECT_EQ(owner_for(successor), ::geteuid());
}

TEST_F(ApplyTree, SnapshotOfADeletionRemovesTheSourceOfAFailedMove) {
  create("a.db", 0644);
  move_database("a.db", "b.db");
  send_manifest();
  const Rename rename = replica.store().manifest().renames()->back();
  replica_disk.on_change([this] {
    if (exists(replica.path("b.db-wal"))) fs::create_directory(replica.path("b.db"));
  });
  const auto source = replica.database("a.db");
  for (const auto& one : {source, replica.database("b.db")}) one->follow({Epoch(1), NodeId(1), {}, {}, {}});
  ASSERT_TRUE(replica.replica().rename("b.db", rename.first.pos).has_error());
  replica_disk.on_change({});
  ASSERT_TRUE(replica.store().find("a.db")->deleted() && exists(replica.path("a.db")));
  ASSERT_TRUE(source->begin_snapshot(4096, 0).has_value());
  ASSERT_TRUE(source->finish_snapshot(rename.deletion()).has_value());
  EXPECT_FALSE(exists(replica.path("a.db")));
}

TEST_F(ApplyTree, EmptyFileGoesWithADatabaseThatNeverArrived) {
  create_on_primary("x/a.db", 0644);
  send_manifest();
  std::ofstream(replica.path("x/a.db")).close();
  remove_directory("x");
  EXPECT_FALSE(exists(replica.path("x")));
}

TEST_F(ApplyTree, FileFollowsItsVersionsBeforeTheDeletionOfItsNamesDatabaseIsLogged) {
  Source source(dir.path() + "/source", 4096, "WAL");
  create_accounts(source.sql(), 10);
  PlainDirAccess access(primary.store().fs_dir());
  const auto replace_on_primary = [&](const char* text) {
    std::ofstream(primary.path("new")) << text;
    const auto rename = [&] { return ::rename(primary.path("new").c_str(), primary.path("a").c_str()); };
    ASSERT_EQ(primary.store().files().rename("new", "a", rename), 0);
    recorder.record_subtree("");
    recorder.publish_all(access);
    send_manifest();
  };
  ASSERT_TRUE(replica.apply("a", source.next()).has_value());
  replace_on_primary("first");
  ASSERT_TRUE((Placement{replica.store(), nullptr}.remove("a").has_value()));
  ASSERT_EQ(fs::file_size(replica.path("a")), 5u);
  replace_on_primary("the second");
  EXPECT_EQ(fs::file_size(replica.path("a")), 10u);
}

TEST_F(ApplyTree, CrashBeforeTheManifestIsSavedLeavesNothingBehind) {
  make_directory("kept");
  ASSERT_TRUE(replica.store().manifest_file().sync().has_value());
  fs::create_symlink("x", primary.path("link"));
  make_directory("x/y");
  std::ofstream(replica.path("x/y/a.db")).close();
  replica.restart();
  ASSERT_NE(replica.store().manifest().version(), primary.store().manifest().version());
  ASSERT_TRUE(replica.store().set_last_role(Role::replica).has_value());
  ASSERT_TRUE(adopt_files(replica.store(), false).has_value());
  cursor = 0;
  remove_directory("link");
  remove_directory("x");
  EXPECT_FALSE(exists(replica.path("x")));
  EXPECT_FALSE(fs::is_symlink(replica.path("link")));
}

TEST_F(ApplyTree, AppendFailsIfAnotherNodeReplacesTheFileDuringItsPublication) {
  FileTable& table = primary.store().files();
  PlainDirAccess access(primary.store().fs_dir());
  const Placement placement{primary.store(), &access};
  for (const char* name : {"log", "other"}) std::ofstream(primary.path(name)) << name;
  recorder.record_subtree("");
  recorder.publish_all(access);
  const FileTable::View log = table.find("log");
  const auto descriptor =
      std::make_shared<const UniqueFd>(::open(primary.path("log").c_str(), O_WRONLY | O_APPEND));
  table.set_descriptor(log.file, descriptor);
  ASSERT_EQ(table.write(
                log.file, Edit::modification, [] { return ByteRange{3, 4}; },
                [&] { return ::write(descriptor->get(), "!", 1) == 1 ? 0 : errno; }),
            0);

  // The publication asks this after it has found that the file has a name.
  access.has_writer = [&, is_first = true]() mutable {
    Revision replacement = table.find("other").revision();
    replacement.version.id = log.version.id;
    if (std::exchange(is_first, false)) {
      EXPECT_TRUE(recorder.replace(replacement.version, replacement.content, placement, 0).has_value());
    }
    return true;
  };
  recorder.publish_all(access);
  ASSERT_EQ(table.view(log.file).place, TrackedFile::Place::replaced);
  EXPECT_TRUE(recorder.publish(log.file, false, placement).has_error()) << "its close must not succeed";
}

TEST_F(ApplyTree, ReplicasChangeIsRefusedIfThePrimaryHasJustMadeTheSameOne) {
  FileTable& table = primary.store().files();
  PlainDirAccess access(primary.store().fs_dir());
  std::ofstream(primary.path("base")) << "1";
  std::ofstream(primary.path("counter")) << "2";
  recorder.record_subtree("");
  recorder.publish_all(access);
  const Revision same = table.find("counter").revision();
  const Result<void> replaced = recorder.replace(same.version, same.content, {primary.store(), &access},
                                                 table.find("base").version.base_tag());
  ASSERT_TRUE(replaced.has_error());
  EXPECT_EQ(replaced.error().code, Errc::position);
}

TEST_F(ApplyTree, VersionKeepsItsAuthorUntilItsContentChanges) {
  FileTable& table = primary.store().files();
  std::ofstream(primary.path("log")) << "a";
  recorder.record_subtree("");
  recorder.publish_all(PlainDirAccess(primary.store().fs_dir()));
  FileTable::View log = table.find("log");
  log.version.author = replica.store().node_id();
  table.set_version(log.file, log.version);
  EXPECT_EQ(table.take_version(log.file, false).value().version.author, replica.store().node_id());
  std::ofstream(primary.path("log"), std::ios::app) << "b";
  EXPECT_EQ(table.take_version(log.file, false).value().version.author, primary.store().node_id());
}

TEST_F(ApplyTree, ReplicasChangeIsRefusedIfItsBaseIsAnEqualVersionOfAnotherNode) {
  FileTable& table = primary.store().files();
  PlainDirAccess access(primary.store().fs_dir());
  std::ofstream(primary.path("log")) << "a";
  std::ofstream(primary.path("next")) << "ab";
  recorder.record_subtree("");
  recorder.publish_all(access);
  FileVersion base = table.find("log").version;
  Revision next = table.find("next").revision();
  next.version.id = base.id;
  const auto replace = [&](NodeId base_author) {
    base.author = base_author;
    return recorder.replace(next.version, next.content, {primary.store(), &access}, base.base_tag());
  };
  EXPECT_TRUE(replace(replica.store().node_id()).has_error());
  EXPECT_TRUE(replace(primary.store().node_id()).has_value());
}

}  // namespace
}  // namespace sluice::storage::apply_test
