// Reads backup URLs; this file also implements Location::parse(). A URL gives the folder that it appears to
// name, or is refused. The parser never corrects one, because a backup may exist under the uncorrected name.
// Percent-encoding reaches every folder.
#pragma once

#include <string>
#include <string_view>

#include "backup/store/location.h"

namespace sluice::backup {

/// Like Location::parse(), for the URL of a whole backup. No path may follow its endpoint, because that could
/// be a part of the endpoint as well as of the folder.
Result<Location> parse_root_url(std::string_view url);

/// The URL of `path` in the folder of `url`, with the same options. `path` needs no percent-encoding.
std::string url_below(std::string_view url, std::string_view path);

}  // namespace sluice::backup
