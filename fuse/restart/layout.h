// Shared-memory records from which a new process resumes a FUSE connection (docs/internals/formats.md). They
// contain no pointers. They must survive a killed process but not a power loss, so stores take effect in
// program order, and every prefix of an update leaves a recoverable state.
#pragma once

#include <array>
#include <atomic>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <type_traits>

namespace sluice::fuse::restart {

inline constexpr std::uint64_t kMagic = 0x31454741'54535546;  // "FUSTAGE1" in memory
/// Each minor version of Sluice has its own, because no test covers a hot restart between them.
inline constexpr std::uint32_t kLayoutVersion = 7;

inline constexpr std::uint32_t kMaxNodes = 1u << 20;
inline constexpr std::uint32_t kMaxOpens = 1u << 18;
inline constexpr std::uint32_t kMaxRequests = 4096;
inline constexpr std::uint32_t kMaxRenames = 64;
inline constexpr std::size_t kMaxName = 255;

/// The name of a file, as a length and bytes.
struct NameRecord {
  std::uint16_t size;
  std::array<char, kMaxName> bytes;
  std::uint8_t padding;
};
static_assert(sizeof(NameRecord) == 258);

/// The bytes of a struct that the mount saves as a whole. A store() may change only one of its fields, so
/// that a process that dies in the middle leaves the old or the new value. A change of that struct needs a
/// new kLayoutVersion.
template <std::size_t kBytes>
struct alignas(8) SavedStruct {
  std::array<std::byte, kBytes> bytes;

  template <class State>
  void store(const State& state) {
    static_assert(std::is_trivially_copyable_v<State> && sizeof(State) == kBytes);
    std::memcpy(bytes.data(), &state, kBytes);
  }
  template <class State>
  State load() const {
    return std::bit_cast<State>(bytes);
  }
};

/// What has become of the clients' writes to an open ordinary file.
enum class WriteState : std::uint8_t {
  published,  ///< a close, sync or rename has published all of them
  // These two are stored before each write, and name its storage::Edit. A periodic publication does not end
  // them.
  modification,
  replacement,
  discarded,
};

/// How far ConnectionFence has got with a node. The node is stale in every state but `none`.
enum class FenceState : std::uint8_t {
  none = 0,
  complete = 1,
  begun = 2,  ///< clients may still write through passthrough, or to a database's side files
};

/// A node, indexed by slot. `used` is set last and cleared first. The generation persists in a free slot.
struct NodeRecord {
  std::uint32_t generation;
  std::uint8_t used;
  std::uint8_t linked;  ///< reachable by its name
  FenceState fence;
  WriteState write_state;
  std::uint64_t parent;
  std::uint64_t lookups;    ///< incremented before the reply: may be too high, never too low
  std::uint64_t file_id;    ///< the FileVersion::id of an open ordinary file, or 0
  SavedStruct<16> state;    ///< InodeState
  std::int32_t backing_id;  ///< 0: none. Cleared before the id is closed
  NameRecord name;
};
static_assert(sizeof(NodeRecord) == 312);

/// An open file. The open counts of nodes are rebuilt from these records.
struct OpenRecord {
  std::uint32_t generation;
  std::uint32_t used;
  std::uint64_t unique;   ///< id of the OPEN or CREATE request
  SavedStruct<32> state;  ///< HandleState
};
static_assert(sizeof(OpenRecord) == 48);

enum class Phase : std::uint32_t {
  taken = 0,  ///< read from the kernel; nothing has happened
  begun = 1,  ///< the change may or may not have happened
  done = 2,   ///< the change and its bookkeeping are complete; see `result`
};

/// A request that was read and is not answered yet.
struct RequestRecord {
  std::atomic<std::uint64_t> unique;  ///< 0: free. Stored last
  std::uint32_t opcode;
  std::atomic<Phase> phase;
  std::uint32_t deaths;        ///< processes that crashed while they served it
  std::uint32_t generation;    ///< of the last process that served it
  std::int32_t result;         ///< 0 or errno
  std::uint32_t needs_quorum;  ///< 1 if it may succeed only once a quorum has its change
  std::uint64_t node;          ///< node id for the reply
  std::uint64_t before[2];     ///< operation-specific state from before the change
};
static_assert(sizeof(RequestRecord) == 56);

/// A RENAME in progress. The backing file of `node` may already have the new name.
struct RenameRecord {
  std::atomic<std::uint64_t> node;  ///< 0: free
  std::uint64_t new_parent;
  NameRecord new_name;
  std::array<std::uint8_t, 6> padding;
};
static_assert(sizeof(RenameRecord) == 280);

/// Intent record for changing a node's name and parent. The next process replays it if `active` is set.
struct MoveRecord {
  std::atomic<std::uint32_t> active;
  std::uint32_t slot;
  std::uint64_t new_parent;
  NameRecord new_name;
  std::array<std::uint8_t, 6> padding;
};
static_assert(sizeof(MoveRecord) == 280);

struct StateHeader {
  std::uint64_t magic;
  std::uint32_t version;
  std::uint32_t generation;  ///< of the process that serves; the first has 1
  std::uint64_t device;      ///< the mount's device number
  std::uint32_t init_request_size;
  std::uint32_t init_reply_size;  ///< 0: the kernel's INIT was not answered yet
  std::array<std::byte, 256> init_request;
  std::array<std::byte, 128> init_reply;
  std::uint32_t node_slots;  ///< slots from this index on were never used
  std::uint32_t open_slots;
  std::atomic<std::uint64_t> beats;    ///< grows while requests are served
  std::atomic<std::uint32_t> crashed;  ///< the process crashed or hung, possibly because of a request
  std::uint32_t plain;                 ///< -wal and -shm are not passthrough
  MoveRecord move;
};

}  // namespace sluice::fuse::restart
