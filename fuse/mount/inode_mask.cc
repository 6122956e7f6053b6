#include "fuse/mount/inode_mask.h"

#include <sys/sysmacros.h>

#include <sstream>

#include "base/mounts.h"
#include "fuse/files/shown_inode.h"
#include "storage/boot.h"
#include "storage/store.h"

namespace sluice::fuse {
namespace {

/// Recorded numbers lie between this and twice this, above the device numbers of other mounts.
constexpr std::uint64_t kFirstRecordedNumber = 1u << 14;

/// Stands in the record for the device of a mount that has ended. No FUSE mount has this number.
constexpr unsigned kNoDevice = 0;

Result<void> write_record(storage::Store& store, std::uint64_t number, unsigned device) {
  return write_file_atomically(store.fs(), store.data_dir() + "/inode-mask",
                               as_bytes(fmt::format("{} {} {}\n", number, storage::boot_number(), device)));
}

}  // namespace

std::uint64_t choose_inode_mask(storage::Store* store, const std::string& mountpoint, dev_t device,
                                bool is_inherited) {
  const unsigned own_device = minor(device);
  const std::uint64_t unrecorded = std::uint64_t{own_device} << kAboveInodes;
  if (store == nullptr || !is_sluice_mount(mountpoint)) return unrecorded;
  const std::string path = store->data_dir() + "/inode-mask";
  const Bytes text = value_or(read_file(store->fs(), path, 100), {}, "a new number then replaces it");
  std::uint64_t number = 0;
  std::uint64_t boot = 0;
  unsigned former_device = 0;
  const bool has_record =
      !(std::istringstream(std::string(as_text(text))) >> number >> boot >> former_device).fail();
  const bool is_same_boot = has_record && boot == storage::boot_number();
  if (is_same_boot && former_device == own_device) return number << kAboveInodes;
  if (is_inherited) return unrecorded;

  if (!has_record) number = random_u64();
  if (is_same_boot && former_device != kNoDevice) ++number;
  number = kFirstRecordedNumber + number % kFirstRecordedNumber;
  return write_record(*store, number, own_device) ? number << kAboveInodes : unrecorded;
}

void note_mount_without_clients(storage::Store* store, std::uint64_t mask) {
  if (store != nullptr && mask >> kAboveInodes >= kFirstRecordedNumber)
    ignore_error(write_record(*store, mask >> kAboveInodes, kNoDevice),
                 "the next mount then takes another number");
}

}  // namespace sluice::fuse
