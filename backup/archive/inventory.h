// What a primary has recorded about the end of each history in its backup. A listing shows only the objects
// that exist, so without this record nobody could notice that the last ones, or all, have vanished.
#pragma once

#include <cstdint>
#include <map>
#include <string>

namespace sluice::backup {

/// For each database, a TXID that its backup has reached. The empty name stands for the ordinary files, and
/// has a Tree::identity(). It is a lower bound: later uploads and newer databases are not in it. Read it
/// before the objects that it vouches for.
using Inventory = std::map<std::string, std::uint64_t>;

/// In place of the TXID: the primary has the data, and has not finished its first upload.
inline constexpr std::uint64_t kNotUploaded = 0;

}  // namespace sluice::backup
