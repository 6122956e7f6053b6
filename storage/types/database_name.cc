#include "storage/types/database_name.h"

#include <fmt/format.h>
#include <openssl/sha.h>

#include <algorithm>
#include <array>

#include "base/check.h"

namespace sluice::storage {
namespace {

/// File names may have 255 bytes. The rest is for prefixes and suffixes.
constexpr std::size_t kMaxEscapedName = 220;
constexpr std::size_t kMaxLastComponent = 251;
constexpr std::size_t kAbbreviatedPrefix = 100;
constexpr const char* kDigestMark = "%H";

// Users choose the names, so the digest must resist deliberate collisions.
std::string name_digest(std::string_view name) {
  std::array<unsigned char, SHA256_DIGEST_LENGTH> digest{};
  CHECK(SHA256(reinterpret_cast<const unsigned char*>(name.data()), name.size(), digest.data()) != nullptr);
  std::string text;
  for (const unsigned byte : digest) text += fmt::format("{:02x}", byte);
  return text;
}

bool is_abbreviated(const std::string& escaped) {
  return escaped.find(kDigestMark) != std::string::npos;
}

}  // namespace

Result<void> check_name_length(std::string_view name) {
  if (name.size() <= kMaxDatabaseName && name.substr(name.rfind('/') + 1).size() <= kMaxLastComponent)
    return {};
  return make_error(
      Errc::too_large,
      fmt::format("a database's path may have {} bytes and its file name {}; choose a shorter one",
                  kMaxDatabaseName, kMaxLastComponent));
}

Result<void> check_database_name(std::string_view name) {
  const auto refuse = [&](const char* why) {
    return make_error(Errc::invalid_argument,
                      fmt::format("database name \"{}\" {}", name.substr(0, 100), why));
  };
  if (name.empty()) return refuse("is empty");
  if (name.size() > kMaxDatabaseName) return refuse("is longer than 1024 bytes");
  if (name.find('\0') != std::string_view::npos) return refuse("has a zero byte");
  for (std::size_t at = 0; at <= name.size();) {
    const std::size_t slash = std::min(name.find('/', at), name.size());
    const std::string_view part = name.substr(at, slash - at);
    if (part.empty() || part == "." || part == "..") return refuse("is not a clean relative path");
    at = slash + 1;
  }
  return {};
}

std::string escape_name(std::string_view name) {
  std::string escaped;
  for (const char c : name) {
    if (c == '%') {
      escaped += "%25";
    } else if (c == '/') {
      escaped += "%2F";
    } else {
      escaped += c;
    }
  }
  if (escaped.size() <= kMaxEscapedName) return escaped;
  return escaped.substr(0, kAbbreviatedPrefix) + kDigestMark + name_digest(name);
}

Result<std::string> unescape_name(std::string_view escaped) {
  std::string name;
  for (std::size_t i = 0; i < escaped.size(); ++i) {
    if (escaped[i] != '%') {
      name += escaped[i];
    } else if (escaped.substr(i, 3) == "%25" || escaped.substr(i, 3) == "%2F") {
      name += escaped[i + 2] == '5' ? '%' : '/';
      i += 2;
    } else {
      return make_error(Errc::invalid_argument,
                        fmt::format("\"{}\" is not an escaped database name", escaped));
    }
  }
  return name;
}

Result<void> NameIndex::record(std::string_view name) const {
  const std::string escaped = escape_name(name);
  if (!is_abbreviated(escaped)) return {};
  // An earlier process may have died before its sync.
  if (find(escaped).has_value()) return fs_.sync_directory(directory_);
  TRY(fs_.make_directories(directory_));
  TRY(fs_.sync_directory(parent_directory(directory_)));
  return write_file_atomically(fs_, directory_ + "/" + escaped, as_bytes(name));
}

Result<std::string> NameIndex::find(const std::string& escaped) const {
  if (!is_abbreviated(escaped)) return unescape_name(escaped);
  const std::string path = directory_ + "/" + escaped;
  TRY_ASSIGN(const Bytes content, read_file(fs_, path, kMaxDatabaseName));
  if (escape_name(as_text(content)) != escaped) return make_error(Errc::corrupt, path + " is damaged");
  return std::string(as_text(content));
}

}  // namespace sluice::storage
