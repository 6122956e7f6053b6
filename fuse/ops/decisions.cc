#include "fuse/ops/decisions.h"

namespace sluice::fuse {
namespace {

/// True if all bytes of the file are from the handles that have it open.
bool is_own(Origin origin) {
  return origin == Origin::emptied || origin == Origin::created;
}

}  // namespace

storage::Edit decide_edit(Origin origin, bool appends) {
  return is_own(origin) && !appends ? storage::Edit::replacement : storage::Edit::modification;
}

WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit) {
  using Place = storage::TrackedFile::Place;
  if (writer == Writer::none) return WriteStep::refuse_read_only;
  if (place == Place::removed) return WriteStep::write;  // no other node will see it
  if (writer == Writer::replica && !is_own(origin)) return WriteStep::refuse_modification;
  if (place == Place::replaced && edit == storage::Edit::modification) return WriteStep::refuse_outdated;
  return WriteStep::write;
}

}  // namespace sluice::fuse
