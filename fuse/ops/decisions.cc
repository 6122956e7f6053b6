#include "fuse/ops/decisions.h"

namespace sluice::fuse {

WriteStep decide_write(Writer writer, storage::TrackedFile::Place place, Origin origin, storage::Edit edit) {
  using Place = storage::TrackedFile::Place;
  if (writer == Writer::none) return WriteStep::refuse_read_only;
  if (place == Place::removed) return WriteStep::write;  // no other node will see it
  if (writer == Writer::replica && origin == Origin::existing) return WriteStep::refuse_modification;
  if (place == Place::replaced && edit == storage::Edit::modification) return WriteStep::refuse_outdated;
  return WriteStep::write;
}

}  // namespace sluice::fuse
