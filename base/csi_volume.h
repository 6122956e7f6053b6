// The contract between the CSI plugin and a node in a pod (decision 0038).
//
// A volume is a read-only tmpfs with a mount point and a SOCK_SEQPACKET socket. A node asks for its mount by
// connecting, and sends nothing. The plugin answers with two messages that each carry a descriptor: the
// /dev/fuse connection, then its abort file. A refusal is one message, the reason, without a descriptor.
#pragma once

namespace sluice::csi_volume {

/// The driver's name in Kubernetes, and the source of the tmpfs in the mount table.
inline constexpr const char* kDriver = "sluice-csi";
inline constexpr const char* kMountPoint = "databases";
inline constexpr const char* kSocket = "mount.sock";

}  // namespace sluice::csi_volume
