// Names of databases and files are bytes; JSON and metrics are UTF-8.
#pragma once

#include <string>
#include <string_view>

namespace sluice {

bool is_utf8(std::string_view text);
/// `text` with every byte that is not part of valid UTF-8 replaced by U+FFFD.
std::string clean_utf8(std::string_view text);
/// `text` for one line of a log or terminal. Control characters, line separators and invalid UTF-8 become
/// \xHH.
std::string printable(std::string_view text);

}  // namespace sluice
