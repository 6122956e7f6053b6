#include "backup/store/keys.h"

#include <fcntl.h>
#include <openssl/evp.h>
#include <openssl/kdf.h>
#include <openssl/rand.h>
#include <sys/stat.h>
#include <unistd.h>

#include <sstream>

#include "base/check.h"
#include "base/input_file.h"
#include "base/os.h"
#include "base/temp_file.h"
#include "storage/types/ids.h"

namespace sluice::backup {
namespace {

constexpr std::string_view kKeyPrefix = "SLUICE-BACKUP-KEY-";
constexpr std::size_t kWordDigits = 16;

const unsigned char* raw(ByteView bytes) {
  return reinterpret_cast<const unsigned char*>(bytes.data());
}

// The ID follows the secret, and shows a mistake in a copy.
std::string format_key(const Key& key) {
  std::string line(kKeyPrefix);
  for (std::size_t at = 0; at < key.secret.size(); at += 8)
    line += to_hex(load_be<std::uint64_t>(key.secret.data() + at));
  return line + "-" + to_hex(key.id());
}

std::optional<Key> parse_key(std::string_view line) {
  Key key;
  if (line.size() != format_key(key).size()) return std::nullopt;
  for (std::size_t at = 0; at < key.secret.size(); at += 8)
    store_be(key.secret.data() + at,
             parse_hex(line.substr(kKeyPrefix.size() + 2 * at, kWordDigits)).value_or(0));
  return format_key(key) == line ? std::optional(key) : std::nullopt;
}

}  // namespace

Key::Secret Key::derive(ByteView salt, std::string_view purpose) const {
  const std::unique_ptr<EVP_PKEY_CTX, void (*)(EVP_PKEY_CTX*)> context(
      EVP_PKEY_CTX_new_id(EVP_PKEY_HKDF, nullptr), EVP_PKEY_CTX_free);
  Secret derived{};
  std::size_t size = derived.size();
  EVP_PKEY_CTX* const c = context.get();
  CHECK(c != nullptr && EVP_PKEY_derive_init(c) == 1 && EVP_PKEY_CTX_set_hkdf_md(c, EVP_sha256()) == 1 &&
        EVP_PKEY_CTX_set1_hkdf_key(c, raw(secret), static_cast<int>(secret.size())) == 1 &&
        (salt.empty() || EVP_PKEY_CTX_set1_hkdf_salt(c, raw(salt), static_cast<int>(salt.size())) == 1) &&
        EVP_PKEY_CTX_add1_hkdf_info(c, raw(as_bytes(purpose)), static_cast<int>(purpose.size())) == 1 &&
        EVP_PKEY_derive(c, reinterpret_cast<unsigned char*>(derived.data()), &size) == 1);
  return derived;
}

std::uint64_t Key::id() const {
  return load_be<std::uint64_t>(derive({}, "sluice backup key id").data());
}

Result<Keys> read_key_file(const std::string& path) {
  Keys keys;
  if (path.empty()) return keys;
  const auto wrong = [&path](const std::string& why) {
    return make_error(Errc::invalid_argument, "the backup key file " + path + " " + why);
  };
  const auto content = read_text_file(path);
  if (content.has_error()) return wrong("cannot be read: " + content.error().message);
  std::istringstream lines{*content};
  std::size_t number = 0;
  for (std::string line; std::getline(lines, line);) {
    ++number;
    line.erase(line.find_last_not_of(" \t\r") + 1);
    if (line.empty() || line.starts_with('#')) continue;
    const std::optional<Key> key = parse_key(line);
    if (!key)
      return wrong(
          fmt::format("has no key of `sluice backup keygen` in line {}; copy the file again", number));
    keys.push_back(*key);
  }
  if (keys.empty()) return wrong("has no key; create one with `sluice backup keygen FILE`");
  return keys;
}

Result<std::uint64_t> generate_key(const std::string& path, KeyFile mode) {
  Key key;
  CHECK(RAND_priv_bytes(reinterpret_cast<unsigned char*>(key.secret.data()),
                        static_cast<int>(key.secret.size())) == 1);
  std::string content = format_key(key) + "\n";
  std::string target = path;
  struct stat former{};
  if (mode == KeyFile::extend) {
    TRY(read_key_file(path));
    TRY_ASSIGN(target, canonical_path(path));
    TRY_ASSIGN(const std::string earlier, read_text_file(target));
    if (::stat(target.c_str(), &former) != 0) return errno_error("stat " + target, errno);
    content += earlier;
  }
  TRY_ASSIGN(const std::string directory, canonical_path(parent_directory(target)));
  TRY_ASSIGN(TempFile file, TempFile::create(directory, ".sluice-key-"));
  TRY(file.write_at(0, as_bytes(content)));
  if (mode == KeyFile::extend && (::fchown(file.fd(), former.st_uid, former.st_gid) != 0 ||
                                  ::fchmod(file.fd(), former.st_mode & 0777) != 0))
    return errno_error("keep the owner and the mode of " + target, errno);
  if (::fsync(file.fd()) != 0) return errno_error("write " + target, errno);
  const auto place = mode == KeyFile::extend ? ::rename : ::link;
  if (place(file.path().c_str(), target.c_str()) != 0) {
    if (errno != EEXIST) return errno_error("create " + target, errno);
    return make_error(Errc::exists,
                      target + " exists, and backups may need its keys; to add a key, use --rotate");
  }
  TRY(real_file_system().sync_directory(directory));
  return key.id();
}

}  // namespace sluice::backup
