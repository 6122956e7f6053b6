#include "fuse/ops/decisions.h"

namespace sluice::fuse {

WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit) {
  using Place = storage::TrackedFile::Place;
  if (writer == Writer::none) return WriteStep::refuse_read_only;
  if (place == Place::removed) return WriteStep::write;  // no other node will see it
  const bool is_own = origin == Origin::emptied || origin == Origin::created;
  if (writer == Writer::replica && !is_own) return WriteStep::refuse_modification;
  if (place == Place::replaced && edit == storage::Edit::modification) return WriteStep::refuse_outdated;
  return WriteStep::write;
}

}  // namespace sluice::fuse
