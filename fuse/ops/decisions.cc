#include "fuse/ops/decisions.h"

namespace sluice::fuse {

storage::Edit decide_edit(Origin origin, bool appends) {
  const bool is_own = origin == Origin::emptied || origin == Origin::created;
  return is_own && !appends ? storage::Edit::replacement : storage::Edit::modification;
}

WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit) {
  using Place = storage::TrackedFile::Place;
  if (writer == Writer::none) return WriteStep::refuse_read_only;
  if (place == Place::removed) return WriteStep::write;  // no other node will see it
  const bool is_own = decide_edit(origin, false) == storage::Edit::replacement;
  if (writer == Writer::replica && !is_own) return WriteStep::refuse_modification;
  if (place == Place::replaced && edit == storage::Edit::modification) return WriteStep::refuse_outdated;
  return WriteStep::write;
}

}  // namespace sluice::fuse
