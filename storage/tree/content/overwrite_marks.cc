#include "storage/tree/content/overwrite_marks.h"

namespace sluice::storage {

Result<void> mark_as_overwritten(FileSystem& fs, const std::string& data_dir, std::uint64_t id) {
  TRY_ASSIGN(const auto marks, fs.open(data_dir + kOverwriteMarksFile, {.write = true, .create = true}));
  std::byte mark{};
  TRY(marks->read_at(id & 0xffff, {&mark, 1}));
  if (mark != std::byte{}) return {};
  TRY(fs.sync_directory(data_dir));
  TRY(marks->write_at(id & 0xffff, as_bytes("x")));
  return marks->sync_data();
}

bool is_marked_as_overwritten(ByteView marks, std::uint64_t id) {
  return (id & 0xffff) < marks.size() && marks[id & 0xffff] != std::byte{};
}

}  // namespace sluice::storage
