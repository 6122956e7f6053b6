// The libfuse callbacks, which convert their arguments and call Operations.
#pragma once

struct fuse_lowlevel_ops;

namespace sluice::fuse {

/// The fuse_session's user data must be the Session. libfuse answers other requests (locks, xattr, access,
/// flush, fallocate) with ENOSYS. The kernel then manages POSIX and flock locks itself, for both SQLite and
/// Sluice.
const fuse_lowlevel_ops& lowlevel_operations();

}  // namespace sluice::fuse
