#include "backup/archive/settings.h"

#include "net/bucket/signature.h"
#include "proto/history.pb.h"
#include "storage/types/ids.h"

namespace sluice::backup {

std::string encode_settings(const Settings& settings) {
  history::Settings to;
  to.mutable_roots()->Add(settings.roots.begin(), settings.roots.end());
  for (const auto& [path, file] : settings.files) {
    history::Settings::File& one = *to.add_files();
    one.set_path(path);
    one.set_owner(file.owner);
    one.set_mode(file.mode);
    one.set_content(file.content);
  }
  return to.SerializeAsString();
}

// It is "NUMBER DIGEST". The key has the random number, because the bucket must not learn a hash of
// passwords.
std::string settings_reference(const std::string& encoded, const std::string& present) {
  const std::string digest = net::sha256_hex(encoded);
  return present.ends_with(digest) ? present : to_hex(random_u64()) + " " + digest;
}

std::string settings_key(const std::string& reference) {
  return kInternalDirectory + "settings/" + to_hex(parse_hex(reference.substr(0, 16)).value_or(0));
}

Result<Settings> read_settings(ObjectStore& store, const std::string& reference) {
  if (reference.empty()) return Settings();
  TRY_ASSIGN(const Bytes bytes, store.get(settings_key(reference)));
  history::Settings from;
  if (!reference.ends_with(net::sha256_hex(as_text(bytes))) ||
      !from.ParseFromArray(bytes.data(), static_cast<int>(bytes.size())))
    return make_error(Errc::corrupt, settings_key(reference) + " is damaged");
  Settings settings{{from.roots().begin(), from.roots().end()}, {}};
  for (const history::Settings::File& one : from.files()) {
    if (!one.path().starts_with('/') || (one.path() + "/").find("/../") != std::string::npos ||
        one.path().find('\0') != std::string::npos)
      return make_error(Errc::corrupt, settings_key(reference) + " has a path that leads elsewhere");
    settings.files[one.path()] = {one.owner(), one.mode(), one.content()};
  }
  return settings;
}

}  // namespace sluice::backup
