#include "storage/tree/decisions.h"

#include "base/check.h"

namespace sluice::storage {

Arrival decide_arrival(const OccupyingFile& own) {
  CHECK(!own.is_ahead || (own.has_same_id && !own.has_same_content));
  CHECK(!own.moves_on || !own.has_same_id);
  if (own.is_ahead) return Arrival::keep;
  if (own.moves_on || own.has_unpublished_writes) return Arrival::replace;  // the inode lives on
  if (own.has_same_content)
    return !own.has_same_id && own.may_change_id ? Arrival::adopt_id : Arrival::replace;
  if (own.is_superseded || own.is_empty || own.is_continued) return Arrival::replace;
  return Arrival::save_and_replace;
}

Removal decide_removal(const UnlistedFile& own) {
  CHECK(!own.becomes_database || !own.becomes_local);
  if (own.is_elsewhere || own.becomes_local) return Removal::forget;
  // An arriving database fills an empty file, so that its connections keep working.
  if (own.is_empty) return own.becomes_database ? Removal::forget : Removal::remove;
  // Another name keeps the content. A hard link in lost+found would go on changing with that name.
  return own.is_confirmed || own.has_other_names ? Removal::remove : Removal::save;
}

Adoption decide_adoption(const FileAtStart& file) {
  using OnDisk = FileAtStart::OnDisk;
  CHECK(!file.was_primary || !file.resumes_replica);
  switch (file.on_disk) {
    case OnDisk::listed_version:
      CHECK(file.is_listed);
      return Adoption::keep_entry;
    case OnDisk::other_version:
    case OnDisk::other_content:
      if (!file.resumes_replica) return Adoption::list_unconfirmed;
      if (!file.is_listed) return Adoption::list_as_received;
      return file.on_disk == OnDisk::other_content ? Adoption::ask_clients : Adoption::list_unconfirmed;
    case OnDisk::damaged:
    case OnDisk::unreadable:
    case OnDisk::lost:
      return Adoption::list_as_lacking;
    case OnDisk::removed:
      break;
  }
  return file.was_primary ? Adoption::record_later : Adoption::unlist;
}

}  // namespace sluice::storage
