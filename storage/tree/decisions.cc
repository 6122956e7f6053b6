#include "storage/tree/decisions.h"

namespace sluice::storage {

PublicationStep decide_publication(const FileTable::View& file, bool is_open) {
  using Place = TrackedFile::Place;
  if (file.state == TrackedFile::State::discarded) return PublicationStep::fail;
  if (!file.needs_publication(is_open)) return PublicationStep::nothing;
  if (file.place == Place::named) return PublicationStep::take_version;
  if (file.place == Place::removed || !file.has_descriptor) return PublicationStep::drop_writes;
  // Two nodes that keep one file open would otherwise replace each other's versions without end.
  if (is_open) return PublicationStep::nothing;
  return file.edit == Edit::replacement ? PublicationStep::take_version : PublicationStep::discard;
}

Arrival decide_arrival(OwnCopy own, Arriving arriving) {
  if (own == OwnCopy::lives_on) return Arrival::replace;
  if (arriving == Arriving::same_under_new_id) return Arrival::adopt_id;
  if (own == OwnCopy::empty || arriving == Arriving::contains_it) return Arrival::replace;
  const bool is_superseded = own == OwnCopy::confirmed && arriving == Arriving::written;
  return is_superseded ? Arrival::replace : Arrival::save_and_replace;
}

Removal decide_removal(OwnCopy own, Successor successor) {
  if (successor == Successor::local_file) return Removal::forget;
  // An arriving database fills an empty file, so that its connections keep working.
  if (own == OwnCopy::empty && successor == Successor::database) return Removal::forget;
  if (own == OwnCopy::confirmed && successor == Successor::database) return Removal::keep;
  return own == OwnCopy::unconfirmed ? Removal::save : Removal::remove;
}

Adoption decide_adoption(OnDisk on_disk, FormerRole role) {
  const bool is_resumed = role == FormerRole::resumed_replica;
  switch (on_disk) {
    case OnDisk::listed_version:
      return Adoption::keep_entry;
    case OnDisk::other_version:
      return Adoption::list_unconfirmed;
    case OnDisk::other_content:
      return is_resumed ? Adoption::ask_clients : Adoption::list_unconfirmed;
    case OnDisk::unlisted_file:
      return is_resumed ? Adoption::list_as_received : Adoption::list_unconfirmed;
    case OnDisk::damaged:
    case OnDisk::unreadable:
    case OnDisk::lost:
      return Adoption::list_as_lacking;
    case OnDisk::removed:
      break;
  }
  return role == FormerRole::primary ? Adoption::record_later : Adoption::unlist;
}

}  // namespace sluice::storage
