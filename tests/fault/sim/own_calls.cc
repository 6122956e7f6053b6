// A primary changes names for its replicas through its own mount, with the functions of base/confined.h and
// the descriptor from MountAccess::open_root(). This file passes those calls to the mount's FileClient.
#include "base/confined.h"
#include "tests/fault/sim/file_client.h"
#include "tests/fault/sim/wrap.h"

namespace sluice::sim {

using confined::Path;
using Kind = FileCall::Kind;

WRAP(int, mkdir, (const Path&, mode_t), "_ZN6sluice8confined14make_directoryERKNS0_4PathEj");
int wrapped_mkdir(const Path& path, mode_t mode) {
  FileClient* const mount = FileClient::of_root(path.root);
  return mount != nullptr ? mount->own_call({Kind::mkdir, path.relative, "", mode}) : real_mkdir(path, mode);
}

WRAP(int, chmod, (const Path&, mode_t), "_ZN6sluice8confined5chmodERKNS0_4PathEj");
int wrapped_chmod(const Path& path, mode_t mode) {
  FileClient* const mount = FileClient::of_root(path.root);
  return mount != nullptr ? mount->own_call({Kind::chmod, path.relative, "", mode}) : real_chmod(path, mode);
}

WRAP(int, rmdir, (const Path&), "_ZN6sluice8confined16remove_directoryERKNS0_4PathE");
int wrapped_rmdir(const Path& path) {
  FileClient* const mount = FileClient::of_root(path.root);
  return mount != nullptr ? mount->own_call({Kind::rmdir, path.relative}) : real_rmdir(path);
}

WRAP(int, unlink, (const Path&), "_ZN6sluice8confined6unlinkERKNS0_4PathE");
int wrapped_unlink(const Path& path) {
  FileClient* const mount = FileClient::of_root(path.root);
  return mount != nullptr ? mount->own_call({Kind::unlink, path.relative}) : real_unlink(path);
}

WRAP(int, symlink, (const std::string&, const Path&),
     "_ZN6sluice8confined12make_symlinkERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS0_4PathE");
int wrapped_symlink(const std::string& target, const Path& path) {
  FileClient* const mount = FileClient::of_root(path.root);
  return mount != nullptr ? mount->own_call({Kind::symlink, path.relative, target})
                          : real_symlink(target, path);
}

WRAP(int, link, (const Path&, const Path&), "_ZN6sluice8confined4linkERKNS0_4PathES3_");
int wrapped_link(const Path& from, const Path& to) {
  FileClient* const mount = FileClient::of_root(from.root);
  return mount != nullptr ? mount->own_call({Kind::link, from.relative, to.relative}) : real_link(from, to);
}

WRAP(int, rename, (const Path&, const Path&, unsigned), "_ZN6sluice8confined6renameERKNS0_4PathES3_j");
int wrapped_rename(const Path& from, const Path& to, unsigned flags) {
  FileClient* const mount = FileClient::of_root(from.root);
  return mount != nullptr ? mount->own_call({Kind::rename, from.relative, to.relative})
                          : real_rename(from, to, flags);
}

WRAP(int, open, (const Path&, int, mode_t, UniqueFd&),
     "_ZN6sluice8confined12open_regularERKNS0_4PathEijRNS_8UniqueFdE");
int wrapped_open(const Path& path, int flags, mode_t mode, UniqueFd& out) {
  FileClient* const mount = (flags & O_EXCL) != 0 ? FileClient::of_root(path.root) : nullptr;
  if (mount == nullptr) return real_open(path, flags, mode, out);
  const int err = mount->own_call({Kind::create, path.relative, "", mode});
  return err != 0 ? err : real_open(path, O_RDONLY, 0, out);
}

}  // namespace sluice::sim
