#include "storage/copy_detection.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <array>

#include "base/log.h"

namespace sluice::storage {
namespace {

constexpr std::size_t kVolumeStampSize = 16;

struct VolumeStamp {
  std::uint64_t inode = 0;
  std::uint64_t birth_ns = 0;  ///< 0 if the file system does not report it
};

std::string volume_stamp_path(const Store& store) {
  return store.data_dir() + "/volume";
}

Result<VolumeStamp> volume_stamp_of(const File& file) {
  struct statx st{};
  if (::statx(file.fd(), "", AT_EMPTY_PATH, STATX_INO | STATX_BTIME, &st) != 0)
    return errno_error("stat " + file.path(), errno);
  VolumeStamp stamp;
  stamp.inode = st.stx_ino;
  if ((st.stx_mask & STATX_BTIME) != 0)
    stamp.birth_ns = static_cast<std::uint64_t>(st.stx_btime.tv_sec) * 1'000'000'000 + st.stx_btime.tv_nsec;
  return stamp;
}

Result<bool> is_copied_volume(Store& store) {
  const auto file = store.fs().open(volume_stamp_path(store), {});
  if (file.has_error() && file.error().code == Errc::not_found) return false;
  if (file.has_error()) return file.error();
  std::array<std::byte, kVolumeStampSize> bytes{};
  TRY((*file)->read_at(0, bytes));
  const VolumeStamp stored{load_le<std::uint64_t>(bytes.data()), load_le<std::uint64_t>(bytes.data() + 8)};
  if (stored.inode == 0) return false;  // a power failure has interrupted stamp_volume()
  TRY_ASSIGN(const VolumeStamp actual, volume_stamp_of(**file));
  // Prefer the birth time: inode numbers are reused, and some file systems change them at each mount.
  if (stored.birth_ns != 0 && actual.birth_ns != 0) return stored.birth_ns != actual.birth_ns;
  return stored.inode != actual.inode;
}

}  // namespace

// Syncs after the rename, so that a program that copies the running node's directory rarely sees the
// temporary file vanish.
Result<void> stamp_volume(Store& store) {
  const std::string path = volume_stamp_path(store);
  const std::string temporary = path + ".tmp";
  TRY_ASSIGN(const auto file, store.fs().open(temporary, {.write = true, .create = true}));
  TRY_ASSIGN(const VolumeStamp stamp, volume_stamp_of(*file));
  std::array<std::byte, kVolumeStampSize> bytes{};
  store_le<std::uint64_t>(bytes.data(), stamp.inode);
  store_le<std::uint64_t>(bytes.data() + 8, stamp.birth_ns);
  TRY(file->write_at(0, bytes));
  TRY(store.fs().rename(temporary, path));
  TRY(file->sync_data());
  return store.fs().sync_directory(store.data_dir());
}

Result<bool> renew_id_if_copied(Store& store) {
  TRY_ASSIGN(const bool copied, is_copied_volume(store));
  if (copied) TRY(store.renew_node_id());
  return copied;
}

}  // namespace sluice::storage
