#include "net/bucket/blob_name.h"

#include <algorithm>
#include <array>
#include <boost/algorithm/string/replace.hpp>
#include <boost/locale/encoding_utf.hpp>
#include <utility>

namespace sluice::net {
namespace {

// Azure turns a backslash into a slash, drops the dots at the end of a directory's name, and refuses the
// others. A key can have %C2%81 of its own, so their escapes have another form.
constexpr std::array<std::pair<std::string_view, std::string_view>, 8> kBlobEscapes{
    {{"\\", "%5C"},
     {"./", "%2E/"},
     {"\xc2\x81", "%u0081"},
     {"\xc2\x8d", "%u008D"},
     {"\xc2\x8f", "%u008F"},
     {"\xc2\x90", "%u0090"},
     {"\xc2\x9d", "%u009D"},
     {"\xee\x80\x80", "%uE000"}}};

}  // namespace

std::string blob_name(std::string key) {
  for (const auto& [plain, escaped] : kBlobEscapes) boost::algorithm::replace_all(key, plain, escaped);
  return key;
}

std::string key_of_blob(std::string name) {
  for (const auto& [plain, escaped] : kBlobEscapes) boost::algorithm::replace_all(name, escaped, plain);
  return name;
}

bool has_unreliable_character(std::string_view name) {
  return std::ranges::any_of(boost::locale::conv::utf_to_utf<char32_t>(std::string(name)), [](char32_t c) {
    const bool is_control = c >= 0x80 && c <= 0x9f;
    const bool is_private = c >= 0xe000 && c <= 0xf8ff;
    const bool is_special = c >= 0xfff0 && c <= 0xffff;
    const bool is_noncharacter = (c >= 0xfdd0 && c <= 0xfdef) || (c & 0xfffe) == 0xfffe;
    return is_control || is_private || is_special || is_noncharacter;
  });
}

}  // namespace sluice::net
