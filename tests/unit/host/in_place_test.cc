// Runs an undo on a plain directory, with a model of the node and of the backup.
#include "host/restore/in_place.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include "api/in_place/switch.h"
#include "base/os.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "tests/support/temp_dir.h"
#include "tests/unit/host/faults.h"

namespace sluice::host {
namespace {

namespace fs = std::filesystem;
using storage::EntryType;
using testing::ElementsAre;

/// A database is a file whose name ends with ".db".
NodeContents scan(const std::string& top) {
  NodeContents contents;
  std::vector<std::string> paths{""};
  for (const auto& entry : fs::recursive_directory_iterator(top))
    paths.push_back(entry.path().string().substr(top.size() + 1));
  for (const std::string& path : paths) {
    const std::string full = top + "/" + path;
    struct stat st{};
    ::lstat(full.c_str(), &st);
    const EntryType type = S_ISDIR(st.st_mode)     ? EntryType::directory
                           : S_ISLNK(st.st_mode)   ? EntryType::symlink
                           : path.ends_with(".db") ? EntryType::database
                                                   : EntryType::file;
    storage::ManifestEntry& entry = contents.entries[path] = {type, st.st_uid, st.st_gid, st.st_mode & 07777};
    if (type == EntryType::symlink) entry.target = fs::read_symlink(full);
    if (!S_ISREG(st.st_mode)) continue;
    const std::string content = content_of(full);
    if (type == EntryType::database)
      contents.databases[path] = {{Txid(1), Checksum(std::hash<std::string>()(content))}, content.size()};
    storage::Hasher hasher;
    hasher.update(0, as_bytes(content));
    if (type == EntryType::file)
      entry.file = {st.st_ino, content.size(), hasher.finish(content.size()), storage::modified_ns_of(st)};
  }
  return contents;
}

/// One line for each path. It reads the files themselves, and names the first hard link of each.
std::string listing(const std::string& top) {
  std::string text;
  std::map<std::uint64_t, std::string> first_names;
  for (const auto& [path, entry] : scan(top).entries) {
    const bool has_content = entry.is_file() || entry.type == EntryType::database;
    text += fmt::format("{} {} {:o} {} {} {} {}\n", path, static_cast<int>(entry.type), entry.mode,
                        entry.target, entry.file.modified_ns, has_content ? content_of(top + "/" + path) : "",
                        first_names.try_emplace(entry.file.id, path).first->second);
  }
  return text;
}

class ModelNode final : public NodeApi, public Downloads, private SwitchTarget {
 public:
  ModelNode() {
    fs::create_directories(top_.file("data/tmp"));
    for (const char* name : {"same", "same.db", "changed", "changed.db", "gone/deep/file", "gone.db",
                             "was-file", "was-directory/file", "split", "joined", "moved"})
      put(past + "/" + name, name + std::string(" then"));
    put(past + "/joined-twin", "joined then");
    fs::create_symlink("same", past + "/link");
    fs::copy(past, mount, fs::copy_options::recursive | fs::copy_options::copy_symlinks);
    for (const char* name : {"/same", "/split", "/joined"})
      fs::last_write_time(mount + name, fs::last_write_time(past + name));
    fs::create_hard_link(past + "/split", past + "/split-twin");
    fs::permissions(past, fs::perms::owner_all);

    for (const char* name : {"/gone", "/gone.db", "/was-file", "/was-directory", "/link", "/joined-twin"})
      fs::remove_all(mount + name);
    for (const char* name :
         {"/changed", "/changed.db", "/new/new.db", "/was-file/file", "/was-directory", "/link"})
      put(mount + name, "now");
    put(mount + "/split-twin", "split then");
    fs::create_hard_link(mount + "/joined", mount + "/joined-twin");
    fs::rename(mount + "/moved", mount + "/new/moved");
  }

  WantedState wanted() const {
    NodeContents then = scan(past);
    return {WantedState::Extent::everything, std::move(then.entries), std::move(then.databases)};
  }
  Result<void> undo(const InPlaceOptions& options = {}) {
    is_only_writer_ = false;  // that ends with the process
    return restore_in_place(*this, wanted(), *this, options);
  }

  Result<NodeDescription> describe() override {
    return NodeDescription{"host", mount, top_.file("data"), true, !application_runs};
  }
  Result<NodeContents> contents(bool) override {
    TRY(faults.at("contents"));
    return scan(mount);
  }
  Result<std::string> save(const std::string&, Limit limit, Stores) override {
    EXPECT_TRUE(application_runs || limit || was_interrupted) << "the application waits for the bucket";
    TRY(faults.at("save"));
    return std::string("now");
  }
  Result<void> begin_restore() override {
    if (on_stop && application_runs) on_stop();
    stops += std::exchange(application_runs, false);
    return faults.at("begin_restore");
  }
  Result<void> end_restore() override {
    EXPECT_FALSE(is_only_writer_);
    application_runs = true;
    return faults.at("end_restore");
  }
  Result<void> set_only_writer(bool is_only_writer) override {
    is_only_writer_ = is_only_writer;
    return faults.at("set_only_writer");
  }
  Result<void> switch_data() override {
    TRY(faults.at("switch_data"));
    return switch_to(decode_plan(content_of(data_ + kOfferedPlan)).value(), mount, data_, *this);
  }
  /// As the node does after a failure.
  Result<void> finish() {
    return switch_to(decode_plan(content_of(data_ + kAcceptedPlan)).value(), mount, data_, *this);
  }
  Result<void> import(const Import&) override {
    return make_error(Errc::internal, "only for another machine");
  }
  Result<ClusterStatus> cluster() override { return ClusterStatus(); }
  Result<bool> verify_backup() override { return true; }
  Result<void> limit_last_upload() override { return {}; }
  Result<void> await_application() override { return {}; }

  Result<std::optional<Pos>> changed_pages(const std::string&, const std::string&) override {
    return std::nullopt;
  }
  Result<bool> is_latest(const std::string&) override { return false; }
  Result<void> database(const std::string& path, const std::string& output) override {
    TRY_ASSIGN(const std::string content, download(path));
    put(output, content);
    return {};
  }
  Result<void> files(const std::vector<storage::FileVersion>& files, Save save) override {
    for (std::size_t i = 0; i < files.size(); ++i) {
      const auto entries = scan(past).entries;
      const auto entry =
          std::ranges::find(entries, files[i].id, [](const auto& one) { return one.second.file.id; });
      TRY_ASSIGN(const std::string content, download(entry->first));
      TRY(save(i, [&content](int fd) { return write_full(fd, 0, as_bytes(content), "a download"); }));
    }
    return {};
  }
  bool is_interrupted() const override { return false; }

 private:
  Result<NodeContents> contents() override { return contents(false); }
  Result<void> begin_changes() override {
    if (fs::exists(data_ + kOfferedPlan)) fs::rename(data_ + kOfferedPlan, data_ + kAcceptedPlan);
    put(data_ + kUnfinishedUndo, "1");
    return {};
  }
  Result<Pos> import(const Change& change, const std::string& file, bool) override {
    EXPECT_TRUE(is_only_writer_ && !application_runs);
    TRY(faults.at("import"));
    put(mount + "/" + change.path, content_of(file));
    return scan(mount).databases.at(change.path).pos;
  }
  Result<void> check_pages(const std::string&, const std::string&, Checksum) override { return no_pages_; }
  Result<Pos> commit_pages(const std::string&, const std::string&, Checksum) override { return no_pages_; }
  bool is_stopping() const override { return false; }

  Result<std::string> download(const std::string& path) {
    EXPECT_TRUE(application_runs || was_interrupted) << "the application waits for the bucket";
    TRY(faults.at("download"));
    downloaded.insert(path);
    return content_of(past + "/" + path);
  }

  const test::TempDir top_{test::TempDir::memory_parent()};
  const std::string data_ = top_.file("data");
  const Error no_pages_ = make_error(Errc::internal, "no pages are staged");
  bool is_only_writer_ = false;

 public:
  const std::string past = top_.file("past");
  const std::string mount = top_.file("mount");
  Faults faults;
  std::function<void()> on_stop;
  std::set<std::string> downloaded;
  bool application_runs = true;
  bool was_interrupted = false;
  int stops = 0;
};

TEST(Undo, GivesExactlyThePointAndDownloadsOnlyWhatTheMountLacks) {
  ModelNode node;
  const std::uint64_t untouched = scan(node.mount).entries.at("same").file.id;
  const std::string before = listing(node.mount);
  node.undo({.is_dry_run = true}).value();
  EXPECT_EQ(listing(node.mount), before);
  node.undo().value();
  EXPECT_EQ(listing(node.mount), listing(node.past));
  EXPECT_THAT(node.downloaded, ElementsAre("changed", "changed.db", "gone.db", "gone/deep/file",
                                           "was-directory/file", "was-file"));
  EXPECT_EQ(scan(node.mount).entries.at("same").file.id, untouched);
  node.undo().value();
  EXPECT_EQ(node.stops, 1);
}

TEST(Undo, StartsTheApplicationAgainBeforeItDownloadsWhatItsStopHasChanged) {
  ModelNode node;
  node.on_stop = [&node] { put(node.mount + "/same.db", "saved at the exit"); };
  node.undo().value();
  EXPECT_EQ(listing(node.mount), listing(node.past));
  EXPECT_EQ(node.stops, 2);
}

TEST(Undo, SurvivesAnErrorOrAKillAtEachCall) {
  for (const Faults::Kind kind : {Faults::Kind::error, Faults::Kind::kill}) {
    int call = 0;
    for (;; ++call) {
      ModelNode node;
      const std::string before = listing(node.mount);
      node.faults = {kind, call};
      const auto outcome = Faults::run([&node] { return node.undo(); });
      if (node.faults.struck.empty()) break;
      SCOPED_TRACE(fmt::format("call {}: {}", call, node.faults.struck));
      if (node.application_runs) {
        const bool is_unchanged = listing(node.mount) == before && (!outcome || outcome->has_error());
        EXPECT_TRUE(is_unchanged || listing(node.mount) == listing(node.past));
      } else if (outcome) {  // only the node itself can fail that late
        EXPECT_THAT(node.faults.struck, testing::AnyOf("import", "contents"));
        EXPECT_THAT(outcome->error().message, testing::HasSubstr("the node keeps clients out"));
        const std::size_t downloads = node.downloaded.size();
        node.finish().value();
        EXPECT_EQ(listing(node.mount), listing(node.past));
        EXPECT_EQ(node.downloaded.size(), downloads);
      }
      node.was_interrupted = true;
      node.undo().value();
      EXPECT_EQ(listing(node.mount), listing(node.past));
      EXPECT_TRUE(node.application_runs);
    }
    EXPECT_GT(call, 15);
  }
}

TEST(Undo, RefusesWithoutRoom) {
  ModelNode node;
  WantedState wanted = node.wanted();
  wanted.databases.at("changed.db").bytes = std::uint64_t{1} << 50;
  EXPECT_EQ(restore_in_place(node, wanted, node, {}).error().code, Errc::no_space);
  EXPECT_TRUE(node.downloaded.empty() && node.stops == 0);
}

std::vector<std::string> planned(const WantedState& wanted, const PresentState& present) {
  std::vector<std::string> lines;
  const InPlacePlan plan = plan_in_place(wanted, present).value();
  for (const Change& change : plan.changes) lines.push_back(to_string(change));
  return lines;
}

TEST(InPlacePlan, RemovesNothingThatTheBackupLacks) {
  PresentState present;
  present.entries = {{"", {EntryType::directory}},
                     {"cache", {EntryType::directory}},
                     {"cache/a.db", {EntryType::database}},
                     {"logs", {EntryType::directory}},
                     {"logs/saved", {EntryType::file}}};
  present.databases["cache/a.db"].is_excluded = true;
  present.unlisted = {"logs/app.log"};
  WantedState wanted;
  EXPECT_THAT(planned(wanted, present), ElementsAre("remove logs/saved"));
  wanted.entries["logs"] = {EntryType::file};
  EXPECT_EQ(plan_in_place(wanted, present).error().code, Errc::exists);
}

TEST(InPlacePlan, FollowsTheServicesUserToItsNewNumber) {
  const auto top = [](std::uint32_t id) {
    return storage::ManifestEntry{.type = EntryType::directory,
                                  .uid = id,
                                  .gid = id,
                                  .attributes = storage::encode_attributes(
                                      {{storage::kServiceUserAttribute, fmt::format("{0}:{0}", id)}})};
  };
  PresentState present;
  present.entries = {
      {"", top(901)}, {"own", {EntryType::directory, 901, 901}}, {"other", {EntryType::directory, 901, 901}}};
  const WantedState wanted{.entries = {{"", top(900)},
                                       {"own", {EntryType::directory, 900, 900}},
                                       {"other", {EntryType::directory, 7, 7}}},
                           .service_user = "900:900"};
  EXPECT_THAT(planned(wanted, present), ElementsAre("set the owner, mode and time of other"));
}

}  // namespace
}  // namespace sluice::host
