#include "server/forwarding/decisions.h"

namespace sluice::server {

bool is_forwarded(fuse::NameChange::Kind kind, PathUse path, PathUse target) {
  using Kind = fuse::NameChange::Kind;
  const bool has_target = kind == Kind::rename || kind == Kind::link;
  if (path == PathUse::local || (has_target && target == PathUse::local)) return false;
  if (path == PathUse::file)
    return !has_target || (target != PathUse::wal_or_index && target != PathUse::journal);
  if (kind == Kind::mkdir || kind == Kind::symlink) return true;
  if (kind == Kind::create || kind == Kind::link || kind == Kind::refresh || kind == Kind::touch)
    return false;                                                  // these apply only to ordinary files
  if (path == PathUse::wal_or_index) return kind == Kind::unlink;  // a journal's removal is a commit
  return path == PathUse::database || path == PathUse::directory_or_link;
}

}  // namespace sluice::server
