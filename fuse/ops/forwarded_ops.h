#pragma once

#include "fuse/ops/attribute_ops.h"
#include "fuse/ops/file_ops.h"
#include "fuse/ops/namespace_ops.h"
#include "fuse/ops/waiting_writes.h"

namespace sluice::fuse {

/// Routes the requests that change a name, an owner or a mode, or that open a file. If the observer's
/// LockArbiter forwards a change to the primary, replication then changes the backing tree. While no node can
/// make the change, the request waits. Any other request goes to NamespaceOps or FileOps.
class ForwardedOps : OpsBase {
 public:
  ForwardedOps(const OpsBase& base, NamespaceOps& name_ops, FileOps& files, AttributeOps& attributes,
               WaitingWrites& waiting)
      : OpsBase(base), namespace_(name_ops), files_(files), attributes_(attributes), waiting_(waiting) {}

  void mkdir(Request request, InodeId parent, const std::string& name, mode_t mode);
  void mknod(Request request, InodeId parent, const std::string& name, mode_t mode);
  void symlink(Request request, const std::string& target, InodeId parent, const std::string& name);
  void link(Request request, InodeId id, InodeId parent, const std::string& name);
  void create(Request request, InodeId parent, const std::string& name, mode_t mode, int flags,
              unsigned attempts = 0);
  void open(Request request, InodeId id, int flags);
  void setattr(Request request, InodeId id, const AttrChange& change);
  void unlink(Request request, InodeId parent, const std::string& name);
  void rmdir(Request request, InodeId parent, const std::string& name);
  void rename(Request request, InodeId parent, const std::string& name, InodeId new_parent,
              const std::string& new_name, unsigned flags);
  /// Without a value, it removes the extended attribute.
  void set_attribute(Request request, InodeId id, const std::string& name,
                     const std::optional<std::string>& value, int flags);

 private:
  struct Route {
    std::vector<NameChange> changes;  ///< made in order
    /// Handles the request on this node.
    std::function<void(Request)> run_locally;
    /// Answers the request after the primary has; the int is 0 or the first error. By default, with that int.
    std::function<void(Request, int)> answer{};
  };

  void set_size_or_time(Request request, const NodeView& node, const AttrChange& change);
  /// Empty if the directory is unknown. The request then fails on this node.
  std::string path_of(InodeId parent, const std::string& name) const;
  void run(Request request, Route route);
  void forward(Request request, ObserverSwitch::Use observer, Route route);
  void wait_for_primary(Request request, Route route);
  bool is_replicated(const NameChange& change) const;
  bool would_stay_local(const NameChange& change) const;
  std::function<void(Request, int)> answer_with_entry(InodeId parent, const std::string& name);

  NamespaceOps& namespace_;
  FileOps& files_;
  AttributeOps& attributes_;
  WaitingWrites& waiting_;
};

}  // namespace sluice::fuse
