// Messages on Unix sockets that carry at most one descriptor (SCM_RIGHTS, see unix(7)). Thread-safe.
#pragma once

#include "base/bytes.h"
#include "base/errors.h"
#include "base/fd.h"

namespace sluice {

/// Sends `head` and `tail` as one message, with a duplicate of `fd` unless that is negative. `socket` must be
/// SOCK_DGRAM or SOCK_SEQPACKET, which never send part of a message. Does not raise SIGPIPE.
Result<void> send_with_fd(int socket, int fd, ByteView head, ByteView tail = {});

struct ReceivedMessage {
  std::size_t size = 0;    ///< bytes stored; 0 at end of file and on any error, including EAGAIN
  bool truncated = false;  ///< the message was longer than the buffers
  UniqueFd fd;             ///< close-on-exec; invalid if the message carried none
};

/// Receives one message into `head`, continuing in `tail`. `flags` as for recvmsg(2). Does not allocate.
ReceivedMessage receive_with_fd(int socket, int flags, ByteSpan head, ByteSpan tail = {});

}  // namespace sluice
