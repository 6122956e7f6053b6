#include "volumes/host.h"

#include <yaml-cpp/yaml.h>

#include <cstdlib>

#include "backup/store/backup_url.h"
#include "base/input_file.h"
#include "base/os.h"
#include "net/bucket/signature.h"

namespace sluice::volumes {
namespace {

/// 128 bits of SHA-256, because a tenant chooses `text`.
std::string short_hash(const std::string& text) {
  return net::sha256_hex(text).substr(0, 32);
}

Result<std::string> read_config_text(const std::string& path) {
  const auto text = read_text_file(path);
  if (text.has_value()) return *text;
  return make_error(Errc::invalid_argument,
                    text.error().message + "; `sluice volumes install` writes that file");
}

std::vector<ConfigError> load_expanded(const std::string& text, Config& config) {
  const auto lookup = [](const std::string& name) {
    const char* const value = std::getenv(name.c_str());
    return value != nullptr ? std::optional<std::string>(value) : std::nullopt;
  };
  return load_yaml(expand_environment(text, lookup), config);
}

}  // namespace

Result<void> check_volume_name(const std::string& name) {
  if (is_plain_name(name, kLongestInstanceName)) return {};
  return make_error(Errc::invalid_argument,
                    fmt::format("'{}' is not a name of at most {} letters, digits, '-', '_' and '.'", name,
                                kLongestInstanceName));
}

Result<Config> VolumeHost::shared_config() const {
  TRY_ASSIGN(const std::string text, read_config_text(config_file));
  Config config;
  if (const auto errors = load_expanded(text, config); !errors.empty())
    return make_error(Errc::invalid_argument, format_errors(config_file, errors));
  if (config.backup.locations.size() != 1 || config.backup.locations.front().bucket.empty())
    return make_error(Errc::invalid_argument, config_file + " needs exactly one backup.url, in a bucket");
  if (!config.lease.key.empty() || config.has_runner() || config.proxy.enabled() ||
      config.backup.restore_from)
    return make_error(
        Errc::invalid_argument,
        config_file + " is for all volumes, so it cannot have lease.key, restore-from, exec or a proxy");
  return config;
}

Result<std::string> VolumeHost::node_config_text(const std::string& name, unsigned generation,
                                                 Settings more) const {
  TRY_ASSIGN(const Config shared, shared_config());
  const std::string url = backup::url_below(shared.backup.first_url, fmt::format("{}/{}", name, generation));
  more.insert({{"name", name},
               {"volume", "true"},
               {"backup.url", url},
               {"data.dir", data_dir_of(name)},
               {"fuse.dir", mountpoint_of(name)},
               {"fuse.allow-other", "true"},
               {"fuse.immutable-mount-point", "true"},
               {"unmount-wait", "1s"},
               {"http.addr", "unix:" + socket_of(name)}});
  if (shared.lease.type == "kubernetes") {
    TRY_ASSIGN(const backup::Location location, backup::Location::parse(url));
    more["lease.key"] = "sluice-volume-" + short_hash(location.url());
  }
  TRY_ASSIGN(const std::string text, read_config_text(config_file));
  try {
    // A dotted key overrides the same key in an earlier section.
    YAML::Node root = YAML::Load(text);
    for (const auto& [key, value] : more) root[key] = value;
    return "# Written at each mount, from " + config_file + " and the volume's options.\n" +
           YAML::Dump(root) + "\n";
  } catch (const YAML::Exception& e) {
    return make_error(Errc::invalid_argument, config_file + " is not YAML: " + e.msg);
  }
}

Result<Config> VolumeHost::node_config(const std::string& name, unsigned generation, Settings more) const {
  TRY_ASSIGN(const std::string text, node_config_text(name, generation, std::move(more)));
  Config config;
  std::vector<ConfigError> errors = load_expanded(text, config);
  if (errors.empty()) errors = finish_config(config);
  if (errors.empty()) return config;
  return make_error(Errc::invalid_argument, errors.front().key + ": " + errors.front().message);
}

std::string VolumeHost::socket_of(const std::string& name) const {
  return directory + "/." + short_hash(name) + ".sock";
}

}  // namespace sluice::volumes
