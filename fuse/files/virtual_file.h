// .primary, .lag and X-pos: files that exist only in the mount.
#pragma once

#include <sys/stat.h>

#include <optional>
#include <string>
#include <string_view>

#include "fuse/observer.h"

namespace sluice::fuse {

enum class VirtualKind { primary, lag, position };

inline constexpr std::string_view kPrimaryName = ".primary";
inline constexpr std::string_view kLagName = ".lag";
inline constexpr std::size_t kLagSize = 11;
inline constexpr std::size_t kPositionSize = 34;

/// Classifies by path alone. For X-pos, the caller must check that X is a database.
std::optional<VirtualKind> virtual_kind(std::string_view path);

/// The inode number of a virtual file. It lies outside the range that file systems allocate.
ino_t virtual_inode(std::string_view path);
/// Attributes of a virtual file; ENOENT if it does not exist now. Does not block.
int virtual_attr(VirtualFiles& files, VirtualKind kind, std::string_view path, struct stat& st);
/// Returns the content. VirtualKind::position captures first and may block, so use the disk pool for it.
std::string virtual_content(VirtualFiles& files, VirtualKind kind, std::string_view path);

}  // namespace sluice::fuse
