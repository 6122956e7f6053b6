#include "tests/unit/apply/gated_vfs.h"

#include <sqlite3.h>

#include <utility>

namespace sluice::storage::apply_test {
namespace {

std::function<bool(std::uint64_t, ByteView)> before_write;
sqlite3_vfs* unix_vfs = nullptr;

/// In front of SQLite's own file.
struct GatedFile {
  sqlite3_file base;
  sqlite3_file* real() { return reinterpret_cast<sqlite3_file*>(this + 1); }
};

sqlite3_file* real(sqlite3_file* file) {
  return reinterpret_cast<GatedFile*>(file)->real();
}

int write(sqlite3_file* file, const void* data, int size, sqlite3_int64 offset) {
  const ByteView bytes(static_cast<const std::byte*>(data), static_cast<std::size_t>(size));
  if (before_write && !before_write(static_cast<std::uint64_t>(offset), bytes)) return SQLITE_IOERR_WRITE;
  return real(file)->pMethods->xWrite(real(file), data, size, offset);
}

const sqlite3_io_methods kMethods = [] {
  sqlite3_io_methods methods{};
  methods.iVersion = 1;
  methods.xClose = [](sqlite3_file* f) { return real(f)->pMethods->xClose(real(f)); };
  methods.xRead = [](sqlite3_file* f, void* to, int n, sqlite3_int64 at) {
    return real(f)->pMethods->xRead(real(f), to, n, at);
  };
  methods.xWrite = write;
  methods.xTruncate = [](sqlite3_file* f, sqlite3_int64 size) {
    return real(f)->pMethods->xTruncate(real(f), size);
  };
  methods.xSync = [](sqlite3_file* f, int flags) { return real(f)->pMethods->xSync(real(f), flags); };
  methods.xFileSize = [](sqlite3_file* f, sqlite3_int64* size) {
    return real(f)->pMethods->xFileSize(real(f), size);
  };
  methods.xLock = [](sqlite3_file* f, int level) { return real(f)->pMethods->xLock(real(f), level); };
  methods.xUnlock = [](sqlite3_file* f, int level) { return real(f)->pMethods->xUnlock(real(f), level); };
  methods.xCheckReservedLock = [](sqlite3_file* f, int* out) {
    return real(f)->pMethods->xCheckReservedLock(real(f), out);
  };
  methods.xFileControl = [](sqlite3_file* f, int op, void* arg) {
    return real(f)->pMethods->xFileControl(real(f), op, arg);
  };
  methods.xSectorSize = [](sqlite3_file* f) { return real(f)->pMethods->xSectorSize(real(f)); };
  methods.xDeviceCharacteristics = [](sqlite3_file* f) {
    return real(f)->pMethods->xDeviceCharacteristics(real(f));
  };
  return methods;
}();

int open(sqlite3_vfs*, const char* name, sqlite3_file* file, int flags, int* out_flags) {
  if ((flags & SQLITE_OPEN_WAL) == 0) return unix_vfs->xOpen(unix_vfs, name, file, flags, out_flags);
  const int rc = unix_vfs->xOpen(unix_vfs, name, real(file), flags, out_flags);
  file->pMethods = rc == SQLITE_OK ? &kMethods : nullptr;
  return rc;
}

void register_vfs() {
  static sqlite3_vfs vfs = [] {
    unix_vfs = sqlite3_vfs_find(nullptr);
    sqlite3_vfs copy = *unix_vfs;
    copy.zName = kGatedVfs;
    copy.pNext = nullptr;
    copy.szOsFile += static_cast<int>(sizeof(GatedFile));
    copy.xOpen = open;
    return copy;
  }();
  sqlite3_vfs_register(&vfs, 0);
}

}  // namespace

GatedWal::GatedWal(std::function<bool(std::uint64_t, ByteView)> before) {
  register_vfs();
  before_write = std::move(before);
}

GatedWal::~GatedWal() {
  before_write = nullptr;
}

}  // namespace sluice::storage::apply_test
