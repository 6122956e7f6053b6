// SQLite's wal-index, the -shm file (https://sqlite.org/walformat.html, section 2). Native byte order. Works
// on memory that other processes change at any time: everything is read with the barriers SQLite itself uses.
#pragma once

#include <array>
#include <cstdint>

#include "storage/sqlite/wal_format.h"

namespace sluice::sqlite {

inline constexpr std::uint32_t kWalIndexVersion = 3007000;
inline constexpr std::size_t kWalIndexBlockSize = 32768;  ///< bytes; the file's unit of growth
inline constexpr std::size_t kWalIndexHeaderSize = 136;   ///< two headers, checkpoint info
inline constexpr std::uint32_t kFirstBlockFrames = 4062;  ///< page numbers in block 0
inline constexpr std::uint32_t kBlockFrames = 4096;       ///< page numbers in later blocks
inline constexpr std::uint32_t kReadMarkNotUsed = 0xffffffff;

/// Lock bytes in the -shm file.
enum class ShmLock : std::uint32_t {
  write = 120,
  checkpoint = 121,
  recover = 122,
  read0 = 123,
  read1 = 124,
  dms = 128
};
/// Lock bytes in the database file.
inline constexpr std::uint64_t kPendingByte = 0x40000000;
inline constexpr std::uint64_t kReservedByte = kPendingByte + 1;
inline constexpr std::uint64_t kSharedFirst = kPendingByte + 2;
inline constexpr std::uint64_t kSharedSize = 510;

/// The 48-byte header, twice at the start of the file.
struct WalIndexHeader {
  std::uint32_t version = 0;
  std::uint32_t unused = 0;
  std::uint32_t change = 0;
  std::uint8_t is_init = 0;
  std::uint8_t big_endian_checksums = 0;
  std::uint16_t page_size_code = 0;  ///< see page_size()
  std::uint32_t mx_frame = 0;        ///< last committed frame
  std::uint32_t page_count = 0;      ///< database size in pages
  WalChecksum frame_checksum;        ///< of frame mx_frame
  Salts salts;
  WalChecksum checksum;  ///< of the 40 bytes above

  std::uint32_t page_size() const { return (page_size_code & 0xfe00u) + ((page_size_code & 1u) << 16); }
  bool operator==(const WalIndexHeader&) const = default;
};
static_assert(sizeof(WalIndexHeader) == 48);
std::uint16_t encode_page_size(std::uint32_t page_size);

struct CheckpointInfo {
  std::uint32_t backfilled = 0;  ///< nBackfill
  std::array<std::uint32_t, 5> read_marks{};
  std::uint32_t backfill_attempted = 0;  ///< nBackfillAttempted
};

enum class HeaderState {
  valid,    ///< both copies are equal and have a correct checksum
  torn,     ///< the copies differ (a writer is active or died); an intact one was returned
  invalid,  ///< neither copy is intact: recovery has not run
};

/// Reads copy [0], barrier, copy [1]; tries a bounded number of times for equal copies.
/// Does not look at the version: compare it with kWalIndexVersion before believing the rest.
HeaderState read_header(const std::byte* index, WalIndexHeader& out);
/// True if `head`, of at least four bytes, begins with SQLite's version or with that of poison_header().
bool has_wal_index_version(ByteView head);
CheckpointInfo read_checkpoint_info(const std::byte* index);
/// Sets version, is_init and checksum, then stores copy [1], a full barrier and copy [0], like
/// walIndexWriteHdr. The caller must hold the WRITE lock and have incremented `change`. A reader that sees
/// the header also sees the caller's earlier stores to the index.
void publish_header(std::byte* index, WalIndexHeader header);
/// Tags a header as written by Sluice, before it is published. SQLite copies the tag (in `unused`) unchanged,
/// so the tag no longer matches after SQLite publishes a header.
void mark_as_ours(WalIndexHeader& header);
/// True if SQLite has published a header since mark_as_ours(). False if it rebuilt the whole index.
bool published_by_others(const WalIndexHeader& header);
/// poison_header() gives both copies an unknown version and a correct checksum. New reads and writes then
/// fail with SQLITE_CANTOPEN, and no client runs recovery. Other fields are preserved; an invalid header gets
/// mxFrame 0 and zero salts.
inline constexpr std::uint32_t kPoisonedVersion = 0xffffffff;
void poison_header(std::byte* index);

// Checkpoint info fields, with the ordering SQLite uses (atomic, release/acquire).
std::uint32_t load_backfilled(const std::byte* index);
void store_backfilled(std::byte* index, std::uint32_t frame);
void store_backfill_attempted(std::byte* index, std::uint32_t frame);
std::uint32_t load_read_mark(const std::byte* index, unsigned mark);
void store_read_mark(std::byte* index, unsigned mark, std::uint32_t frame);

/// Block of the -shm file (0…) that holds `frame`'s page number.
constexpr std::uint32_t block_of(std::uint32_t frame) {
  return (frame + kBlockFrames - kFirstBlockFrames - 1) / kBlockFrames;
}
/// Returns the page number of `frame` from its 32 KiB `block`, or 0 for frame 0. Valid only for frames up to
/// an mx_frame that was read from the header beforehand.
std::uint32_t frame_page(const std::byte* block, std::uint32_t frame);
/// Adds `frame` -> `pgno` to its block: zeroes the block at its first entry, stores the page number, then the
/// hash slot (release). The caller has called remove_frames_above first if frames above mx_frame may be left
/// over. Errc::corrupt when the frame's entry is in use (leftovers) or the hash table has no free slot.
Result<void> append_frame(std::byte* block, std::uint32_t frame, std::uint32_t pgno);
/// walCleanupHash: forgets entries of the block that are beyond `mx_frame` (which lies in this block).
void remove_frames_above(std::byte* block, std::uint32_t mx_frame);
/// True when the block has a page number at `frame` (left over by a dead writer).
bool frame_slot_used(const std::byte* block, std::uint32_t frame);

}  // namespace sluice::sqlite
