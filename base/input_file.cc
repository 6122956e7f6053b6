#include "base/input_file.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <boost/algorithm/string/replace.hpp>
#include <boost/locale/encoding_utf.hpp>
#include <map>

#include "base/fd.h"
#include "base/mutex.h"

namespace sluice {
namespace {

constexpr std::size_t kMaxInputBytes = std::size_t{1} << 20;

std::atomic<bool>& refuses_pipes() {
  static std::atomic<bool> refuses = false;
  return refuses;
}

Result<std::string> read_to_end(const std::string& path, int flags) {
  const UniqueFd file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOCTTY | flags));
  if (!file) return errno_error("open " + path, errno);
  std::string content;
  for (std::array<char, 4096> piece{}; content.size() <= kMaxInputBytes;) {
    const ssize_t count = ::read(file.get(), piece.data(), piece.size());
    if (count == 0) return content;
    if (count < 0 && errno != EINTR) return errno_error("read " + path, errno);
    if (count > 0) content.append(piece.data(), static_cast<std::size_t>(count));
  }
  return make_error(Errc::too_large, path + " has more than 1 MiB");
}

// Not iconv(3): it loads its converters from the system, and the package brings its own C library.
Result<std::string> decode_utf16(std::string_view bytes, bool is_big_endian, const std::string& path) {
  const Error damaged = make_error(Errc::invalid_argument, path + " is not valid UTF-16; save it as UTF-8");
  if (bytes.size() % 2 != 0) return damaged;
  std::u16string units;
  for (std::size_t at = 0; at < bytes.size(); at += 2) {
    const auto first = static_cast<unsigned char>(bytes[at]);
    const auto second = static_cast<unsigned char>(bytes[at + 1]);
    units += static_cast<char16_t>(is_big_endian ? first << 8 | second : second << 8 | first);
  }
  try {
    return boost::locale::conv::utf_to_utf<char>(units, boost::locale::conv::stop);
  } catch (const boost::locale::conv::conversion_error&) {
    return damaged;
  }
}

}  // namespace

Result<std::string> read_input_file(const std::string& path) {
  struct stat st{};
  if (::stat(path.c_str(), &st) != 0) return errno_error("open " + path, errno);
  if (refuses_pipes() && S_ISFIFO(st.st_mode))
    return make_error(
        Errc::invalid_argument,
        path + " is a pipe, but a node reads it again while it runs; use a regular file, as in /run");
  if (refuses_pipes() || S_ISREG(st.st_mode)) return read_to_end(path, O_NONBLOCK);
  static Mutex mutex{"input_pipes"};
  static std::map<std::pair<dev_t, ino_t>, Result<std::string>> drained;
  const MutexLock lock(mutex);
  const std::pair id(st.st_dev, st.st_ino);
  if (!drained.contains(id)) drained.emplace(id, read_to_end(path, 0));
  return drained.at(id);
}

Result<std::string> read_text_file(const std::string& path) {
  TRY_ASSIGN(std::string text, read_input_file(path));
  if (text.starts_with("\xff\xfe") || text.starts_with("\xfe\xff")) {
    TRY_ASSIGN(text, decode_utf16(std::string_view(text).substr(2), text.front() == '\xfe', path));
  } else if (text.starts_with("\xef\xbb\xbf")) {
    text.erase(0, 3);
  }
  if (text.find('\0') != std::string::npos)
    return make_error(Errc::invalid_argument, path + " has a zero byte, so it is not text; save it as UTF-8");
  return boost::replace_all_copy(text, "\r\n", "\n");
}

void refuse_input_from_pipes() {
  refuses_pipes() = true;
}

}  // namespace sluice
