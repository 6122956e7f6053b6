#include "backup/restore/checked_copy.h"

#include <sys/statvfs.h>

#include "base/mutex.h"
#include "base/os.h"
#include "storage/types/identity.h"

namespace sluice::backup {

Result<std::optional<ltx::Decoder::Progress>> CheckedCopy::begin(const RestorePlan& plan) {
  file_.reset();
  // The verifications of several stores must not count on the same space.
  static Mutex reserving{"CheckedCopy.reserving"};
  MutexLock lock(reserving);
  struct statvfs disk{};
  if (check_.run && ::statvfs(check_.tmp_dir.c_str(), &disk) == 0 &&
      plan.point.size_bytes() <= disk.f_bavail * disk.f_frsize / 2) {
    auto created = TempFile::create(check_.tmp_dir, "verify-");
    if (created.has_value() &&
        allocate(created->fd(), 0, plan.point.size_bytes(), created->path()).has_value() &&
        created->truncate(plan.point.size_bytes()).has_value())
      file_.emplace(std::move(*created));
  }
  return table_.begin(plan);
}

Result<void> CheckedCopy::page(Pgno pgno, ByteView content) {
  if (file_ && file_->write_at(std::uint64_t{pgno.value() - 1} * content.size(), content).has_error())
    file_.reset();
  return table_.page(pgno, content);
}

Result<std::string> CheckedCopy::check(const DatabasePoint& point,
                                       const std::function<bool()>& cancelled) const {
  if (!check_.run) return std::string();
  if (!file_) return "quick_check has not run, because " + check_.tmp_dir + " has too little free space";
  Result<std::string> checked = check_.run(file_->path(), cancelled);
  // A visitor can upload a damaged SQLite file, and the backup of that file is not at fault.
  const bool is_mere_copy =
      point.origin && storage::has_first_content(point.origin->attributes.identity, point.origin->checksum);
  if (checked.has_value() || !is_mere_copy || checked.error().code == Errc::cancelled) return checked;
  return "no transaction has changed it since it was copied in, and " + checked.error().message;
}

}  // namespace sluice::backup
