#include "config/config.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <set>

#include "base/os.h"

namespace sluice::server {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

std::vector<std::string> lines(const std::vector<ConfigError>& errors) {
  std::vector<std::string> out;
  for (const ConfigError& e : errors) out.push_back(std::to_string(e.line) + " " + e.key);
  return out;
}

Config load_ok(std::string_view yaml) {
  Config config;
  const auto errors = load_yaml(yaml, config);
  EXPECT_THAT(format_errors("f", errors), IsEmpty());
  return config;
}

TEST(ConfigKeys, KeysAndFlagsAreUnique) {
  std::set<std::string_view> keys;
  std::set<std::string_view> flags;
  for (const ConfigKey& key : config_keys()) {
    EXPECT_TRUE(keys.insert(key.key).second) << key.key;
    EXPECT_TRUE(key.flag.empty() || flags.insert(key.flag).second) << key.flag;
    EXPECT_FALSE(key.help.empty()) << key.key;
  }
}

TEST(LoadYaml, AcceptsEverySetting) {
  const Config c = load_ok(R"(
fuse:
  dir: /mnt/a
  allow-other: true
  io: native
data:
  dir: /var/lib/a
  retention: 1h30m
  retention-bytes: 512MiB
  retention-monitor-interval: 30s
http:
  addr: ":20300"
  token-file: /etc/token
  insecure: true
lease:
  type: static
  hostname: a
  advertise-url: http://a:20300/
  primary-url: http://b:20202
replica:
  writes: wait
skip-sync: true
sync: 2
sync-timeout: 2s
sync-databases: "cache/*=async,money.db=3"
hot-restart: true
unmount-wait: 9s
log:
  format: json
  debug: true
exec: "app --flag 'two words'"
)");
  EXPECT_EQ(c.mountpoint, "/mnt/a");
  EXPECT_TRUE(c.allow_other);
  EXPECT_EQ(c.io, IoChoice::native);
  EXPECT_EQ(c.data_dir, "/var/lib/a");
  EXPECT_EQ(c.retention_ms, 5'400'000);
  EXPECT_EQ(c.retention_bytes, 512u << 20);
  EXPECT_EQ(c.retention_interval_ms, 30'000);
  EXPECT_EQ(c.listen, ":20300");
  EXPECT_EQ(c.secrets.token, "/etc/token");
  EXPECT_TRUE(c.insecure);
  EXPECT_EQ(c.hostname, "a");
  EXPECT_EQ(c.advertise_url, "http://a:20300");
  EXPECT_EQ(c.primary_url, "http://b:20202");
  EXPECT_EQ(c.replica_writes, ReplicaWrites::wait);
  EXPECT_TRUE(c.skip_sync);
  EXPECT_EQ(c.sync.timeout_ms, 2000);
  EXPECT_EQ(c.sync.needed("a.db").copies, 2u);
  EXPECT_EQ(c.sync.needed("cache/b/c.db").copies, 1u);
  EXPECT_EQ(c.sync.needed("money.db").copies, 3u);
  EXPECT_EQ(c.hot_restart, true);
  EXPECT_EQ(c.unmount_wait_ms, 9000);
  EXPECT_TRUE(c.log_json);
  EXPECT_TRUE(c.debug);
  ASSERT_EQ(c.exec.size(), 1u);
  EXPECT_THAT(c.exec[0].argv, ElementsAre("app", "--flag", "two words"));
}

// Every key of the table can be set from YAML under exactly its name.
TEST(LoadYaml, AcceptsAListOfBackups) {
  Config c = load_ok(
      "backup:\n  url: [s3://bucket/prod, 'file:///data/backup']\n  retention: 30d\n  compaction-intervals: "
      "1s,2s,1m\n");
  ASSERT_EQ(c.backup.locations.size(), 2u);
  EXPECT_EQ(c.backup.policy.retention_ms(), 30 * backup::Policy::kDay);
  EXPECT_THAT(c.backup.policy.compaction_intervals_ms, ElementsAre(1000, 2000, 60'000));
  c.mountpoint = "/mnt";
  c.data_dir = "/data";
  EXPECT_THAT(format_errors("f", finish_config(c)), HasSubstr("file:///data/backup overlaps /data"));
  EXPECT_THAT(lines(load_yaml("backup:\n  url: /x\n  interval: 0\n  compaction-intervals: 2s,1s,3s\n", c)),
              ElementsAre("2 backup.url", "3 backup.interval", "4 backup.compaction-intervals"));
}

TEST(LoadYaml, KnowsEveryKeyOfTheTable) {
  for (const ConfigKey& key : config_keys()) {
    const std::string name(key.key);
    const std::size_t dot = name.find('.');
    const std::string yaml = dot == std::string::npos
                                 ? name + ": nonsense\n"
                                 : name.substr(0, dot) + ":\n  " + name.substr(dot + 1) + ": nonsense\n";
    Config config;
    for (const ConfigError& e : load_yaml(yaml, config)) {
      EXPECT_EQ(e.message.find("is not a setting"), std::string::npos) << key.key << ": " << e.message;
    }
  }
}

TEST(LoadYaml, ReportsAllErrorsWithLineAndKey) {
  Config config;
  const auto errors = load_yaml(R"(fuse:
  dirr: /mnt/a
data:
  retention: soon
lease:
  type: raft
http:
  addr: nowhere
colour: blue
log:
  format: xml
  format: text
)",
                                config);
  EXPECT_THAT(lines(errors), ElementsAre("2 fuse.dirr", "4 data.retention", "6 lease.type", "8 http.addr",
                                         "9 colour", "11 log.format", "12 log.format"));
  EXPECT_EQ(format_errors("sluice.yml", {errors[0]}), "sluice.yml:2: fuse.dirr: is not a setting of Sluice");
}

TEST(LoadYaml, BrokenYamlNamesTheLine) {
  Config config;
  const auto errors = load_yaml("fuse:\n  dir: [\n", config);
  ASSERT_EQ(errors.size(), 1u);
  EXPECT_GT(errors[0].line, 0);
  EXPECT_THAT(errors[0].message, HasSubstr("not YAML"));
}

TEST(LoadYaml, RejectsWrongNodeTypes) {
  Config config;
  EXPECT_THAT(lines(load_yaml("fuse: 3\n", config)), ElementsAre("1 fuse"));
  EXPECT_THAT(lines(load_yaml("data:\n  dir: [a, b]\n", config)), ElementsAre("2 data.dir"));
  EXPECT_THAT(lines(load_yaml("- a\n- b\n", config)), ElementsAre("1 "));
  EXPECT_THAT(lines(load_yaml("", config)), IsEmpty());
  EXPECT_THAT(lines(load_yaml("exec:\n  - command: x\n", config)), ElementsAre("2 exec"));
  EXPECT_THAT(lines(load_yaml("exec: \"a 'b\"\n", config)), ElementsAre("1 exec"));
}

TEST(LoadYaml, LiteFsFileOfAStaticPrimary) {
  const Config c = load_ok(R"(
exit-on-error: true
skip-sync: false
strict-verify: false
fuse:
  dir: "/litefs"
  allow-other: false
  debug: false
data:
  dir: "/var/lib/litefs"
  compress: true
  retention: "10m"
  retention-monitor-interval: "1m"
http:
  addr: "127.0.0.1:20202"
lease:
  type: "static"
  hostname: "primary"
  advertise-url: "http://primary:20202"
  candidate: true
  promote: false
proxy:
  addr: ":8080"
  target: "localhost:8081"
  db: "db"
log:
  format: "text"
  timestamp: false
exec:
  - cmd: "migrate --all"
    if-candidate: true
  - cmd: "server"
)");
  EXPECT_FALSE(c.is_replica());
  ASSERT_EQ(c.exec.size(), 2u);
  EXPECT_TRUE(c.exec[0].if_candidate);
  EXPECT_FALSE(c.exec[1].if_candidate);
}

TEST(LoadYaml, AcceptsLiteFsConsulLease) {
  Config c = load_ok(
      "fuse: {dir: /m}\ndata: {dir: /d}\nhttp: {addr: '10.0.0.1:20202', insecure: true}\nlease: {type: "
      "consul, candidate: false, "
      "consul: {url: 'http://consul:8500', key: app/primary, ttl: 15s, lock-delay: 2s}}\n");
  EXPECT_THAT(finish_config(c), IsEmpty());
  EXPECT_TRUE(c.lease.elects());
  EXPECT_FALSE(c.is_candidate());
  EXPECT_EQ(c.lease.key, "app/primary");
  EXPECT_EQ(c.lease.ttl_ms, 15'000);
  EXPECT_EQ(c.advertise_url, "http://10.0.0.1:20202");
}

TEST(Config, WriteModesFollowTheLeaseAndReplicaWrites) {
  const std::string replica = "lease: {primary-url: 'http://p:1'}\n";
  const std::string elected = "lease: {type: etcd}\n";
  const std::pair<std::string, WriteModes> table[] = {
      {"replica: {writes: reject}", {false, false, false}},
      {"replica: {writes: forward}", {true, false, true}},
      {"replica: {writes: reject}\nsync: 2", {false, false, false}},
      {replica + "replica: {writes: wait}", {false, false, true}},
      {replica + "replica: {writes: forward}", {true, true, true}},
      {elected + "replica: {writes: wait}", {false, true, true}},
      {elected + "replica: {writes: reject}\nsync: 2", {false, true, false}},
      {elected + "replica: {writes: forward}", {true, true, true}},
  };
  for (const auto& [text, modes] : table) EXPECT_EQ(load_ok(text).write_modes(), modes) << text;
}

TEST(FinishConfig, RejectsInvalidElectionSettings) {
  Config c = load_ok("fuse: {dir: /m}\ndata: {dir: /d}\nlease: {type: s3, primary-url: 'http://p:20202'}\n");
  EXPECT_THAT(lines(finish_config(c)), ElementsAre("0 lease.primary-url", "0 lease.s3.bucket"));
}

TEST(FinishConfig, LiteFsStaticReplicaNamesThePrimaryAsAdvertiseUrl) {
  Config c = load_ok(
      "fuse: {dir: /m}\ndata: {dir: /d}\nlease: {type: static, candidate: false, advertise-url: "
      "'http://p:20202'}\n");
  EXPECT_THAT(finish_config(c), IsEmpty());
  EXPECT_TRUE(c.is_replica());
  EXPECT_EQ(c.primary_url, "http://p:20202");
}

TEST(LoadYaml, RejectsUnsupportedLiteFsKeys) {
  Config config;
  const auto errors = load_yaml("backup:\n  type: file\nstrict-verify: true\n", config);
  EXPECT_THAT(lines(errors), ElementsAre("2 backup.type"));
  EXPECT_THAT(config.warnings, ElementsAre(HasSubstr("strict-verify")));
  for (const ConfigError& e : errors) EXPECT_THAT(e.message, HasSubstr("not supported"));
}

TEST(FinishConfig, ValidatesSettingCombinations) {
  Config empty;
  EXPECT_THAT(lines(finish_config(empty)), ElementsAre("0 fuse.dir", "0 data.dir"));
  Config open;
  open.mountpoint = "/m";
  open.data_dir = "/d";
  open.listen = "0.0.0.0:20202";
  EXPECT_THAT(lines(finish_config(open)), ElementsAre("0 http.addr"));
  open.insecure = true;
  EXPECT_THAT(finish_config(open), IsEmpty());
  open.insecure = false;
  open.secrets.token = "/t";
  EXPECT_THAT(finish_config(open), IsEmpty());
}

TEST(FinishConfig, OnlyANodeThatCanBeElectedKeepsConnectionsWritable) {
  for (const auto& [lease, writes] : {std::pair{"{type: etcd}", ReplicaWrites::forward},
                                      {"{type: etcd, candidate: false}", ReplicaWrites::reject},
                                      {"{primary-url: 'http://p'}", ReplicaWrites::reject}}) {
    Config c = load_ok(std::string("fuse: {dir: /m}\ndata: {dir: /d}\nlease: ") + lease);
    EXPECT_THAT(finish_config(c), IsEmpty());
    EXPECT_EQ(c.replica_writes, writes) << lease;
  }
}

TEST(FinishConfig, CommitsWaitByDefaultWithElections) {
  for (const auto& [settings, mode] : {std::pair{"lease: {type: etcd}", "quorum"},
                                       {"lease: {type: etcd}\nsync: async", "async"},
                                       {"ephemeral: true\nbackup: {url: 's3://bucket/app'}", "backup"},
                                       {"backup: {url: 's3://bucket/app'}", "async"}}) {
    Config c = load_ok(std::string("fuse: {dir: /m}\ndata: {dir: /d}\n") + settings);
    EXPECT_THAT(finish_config(c), IsEmpty());
    EXPECT_TRUE(c.sync.mode == parse_sync_mode(mode)) << settings;
  }
}

TEST(FinishConfig, AcceptsTheProxySection) {
  Config c = load_ok(
      "fuse: {dir: /m}\ndata: {dir: /d}\nlease: {type: consul, consul: {url: 'http://c:8500', key: k}}\n"
      "proxy: {addr: ':8080', target: 'localhost:8081', passthrough: ['*.png', '/static/*'], max-lag: 2s}\n");
  EXPECT_THAT(finish_config(c), IsEmpty());
  EXPECT_THAT(c.proxy.options.passthrough, ElementsAre("*.png", "/static/*"));
  EXPECT_EQ(c.proxy.options.max_lag, std::chrono::seconds(2));
}

TEST(FinishConfig, RejectsIncompleteProxyAndTlsSettings) {
  const auto errors_of = [](const std::string& yaml) {
    Config c = load_ok("fuse: {dir: /m}\ndata: {dir: /d}\n" + yaml);
    return lines(finish_config(c));
  };
  EXPECT_THAT(errors_of("proxy: {addr: ':80'}"), ElementsAre("0 proxy.target"));
  EXPECT_THAT(errors_of("proxy: {addr: ':80', target: 'localhost:80'}"), ElementsAre("0 proxy.target"));
  EXPECT_THAT(errors_of("proxy: {addr: ':80', target: 'localhost:20202'}"), ElementsAre("0 proxy.target"));
  EXPECT_THAT(errors_of("http: {tls-cert: /c, tls-key: /k}"), ElementsAre("0 http.tls-cert"));
  EXPECT_THAT(errors_of("lease: {primary-url: 'https://p:1'}"), ElementsAre("0 lease.primary-url"));
  EXPECT_THAT(errors_of("lease: {databases: [a.db]}"), ElementsAre("0 lease.databases"));
}

TEST(SyncPolicy, Modes) {
  for (const char* wrong : {"", "0", "-1", "2x", "all", "101"}) EXPECT_FALSE(parse_sync_mode(wrong)) << wrong;
  for (const char* wrong : {"a.db", "=2", "a.db=", "a.db=2,b.db"})
    EXPECT_FALSE(parse_sync_rules(wrong)) << wrong;
  SyncPolicy policy;
  EXPECT_FALSE(policy.waits());
  policy.databases = *parse_sync_rules("a=b.db=2");
  EXPECT_TRUE(policy.waits());
  EXPECT_EQ(policy.needed("a=b.db").copies, 2u);
  EXPECT_EQ(policy.needed("b.db").copies, 1u);
  policy.mode = *parse_sync_mode("quorum");
  for (const auto& [members, majority] : {std::pair{1u, 1u}, {2u, 2u}, {3u, 2u}, {4u, 3u}, {5u, 3u}})
    EXPECT_EQ(policy.needed("b.db").copies_of(members), majority);
  EXPECT_FALSE(policy.validate(true));
  EXPECT_TRUE(policy.validate(false)) << "a static cluster does not know its members";
}

TEST(LeaseConfig, S3StoreDefaultsToTheBackupsBucket) {
  Config config = load_ok(
      "fuse: {dir: /m}\ndata: {dir: /d}\nlease: {type: s3}\n"
      "backup: {url: 's3://bucket/app?endpoint=http://minio:9000&region=eu'}");
  EXPECT_THAT(format_errors("", finish_config(config)), IsEmpty());
  EXPECT_EQ(config.lease.s3_bucket, "bucket");
  EXPECT_EQ(config.lease.key, "app/.sluice/election");
  EXPECT_EQ(config.lease.backup.value_or(backup::Location()).options,
            config.backup.locations.front().options);
}

// deploy/sluice.yml is valid, states the defaults, and names every setting.
TEST(ExampleConfig, IsAcceptedAndComplete) {
  const auto bytes = read_file(real_file_system(), SLUICE_EXAMPLE_CONFIG, 1 << 20);
  ASSERT_TRUE(bytes) << bytes.error().message;
  const std::string text(as_text(*bytes));
  Config config = load_ok(text);
  EXPECT_THAT(format_errors("", finish_config(config)), IsEmpty());
  const Config defaults;
  EXPECT_EQ(config.listen, defaults.listen);
  EXPECT_EQ(config.retention_ms, defaults.retention_ms);
  EXPECT_EQ(config.retention_bytes, defaults.retention_bytes);
  EXPECT_EQ(config.retention_interval_ms, defaults.retention_interval_ms);
  EXPECT_EQ(config.unmount_wait_ms, defaults.unmount_wait_ms);
  EXPECT_EQ(config.skip_sync, defaults.skip_sync);
  EXPECT_TRUE(config.exec.empty());
  for (const ConfigKey& key : config_keys()) {
    const std::string leaf(key.key.substr(key.key.rfind('.') + 1));
    if (leaf == "candidate") continue;  // LiteFS's alternative to primary-url
    EXPECT_THAT(text, HasSubstr(leaf + ":"));
  }
  // The commented-out settings must also be valid.
  std::string all;
  for (std::size_t at = 0; at < text.size();) {
    const std::size_t end = std::min(text.find('\n', at), text.size());
    std::string line = text.substr(at, end - at);
    at = end + 1;
    if (line.starts_with("  # ")) line.erase(2, 2);
    all += line + "\n";
  }
  Config full = load_ok(all);
  EXPECT_EQ(full.secrets.token, "/etc/sluice/token");
  EXPECT_EQ(full.primary_url, "http://node-1:20202");
}

}  // namespace
}  // namespace sluice::server
