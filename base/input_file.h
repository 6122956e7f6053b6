// Files that people give to Sluice: configurations, keys, tokens and variables. The functions are
// thread-safe, block, and follow symbolic links.
#pragma once

#include <string>

#include "base/errors.h"

namespace sluice {

/// The bytes of a file of at most 1 MiB. A pipe, such as <(pass show KEY), is read to its end once, and every
/// later call in this process gets the same bytes. Errc::not_found if there is no such file.
Result<std::string> read_input_file(const std::string& path);

/// read_input_file() as text: without a byte order mark, in UTF-8 if that mark says UTF-16, and with \n for
/// \r\n. Errc::invalid_argument if it is not text.
Result<std::string> read_text_file(const std::string& path);

/// Makes both refuse pipes from now on. A server calls this, because its later processes and the commands
/// that find it read the same paths again.
void refuse_input_from_pipes();

}  // namespace sluice
