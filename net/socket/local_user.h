#pragma once

#include <cstdint>
#include <optional>

#include "net/socket/socket.h"

namespace sluice::net {

/// Returns the user that created the other end of a loopback connection, from sock_diag(7) or, if the kernel
/// lacks that, from /proc/net. Returns nullopt for a remote peer, and for one that has closed its socket.
std::optional<std::uint32_t> local_user(Socket& socket);

}  // namespace sluice::net
