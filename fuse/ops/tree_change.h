// Delays the reply to a change of a name, an owner or a mode until the quorum has it (fuse/tree_quorum.h).
//
// If the wait fails, the change stays and the reply is EIO. The kernel then assumes that nothing has changed,
// so the changed names are invalidated. That can only follow the reply, which releases the directory's lock.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "fuse/ops/dispatcher.h"
#include "fuse/ops/parts.h"
#include "fuse/tree_quorum.h"

namespace sluice::fuse {

/// A directory entry that a request creates, removes or replaces.
struct ChangedName {
  InodeId parent;
  std::string name;
  std::string path{};  ///< relative to the mount
};

/// One request that a FUSE worker performs itself, and that can change the manifest but no database. Call one
/// of the will_*() functions before the change, and reply() if it has succeeded. Not thread-safe.
class TreeChange {
 public:
  enum class Entry {
    replicated,  ///< a directory, a symbolic link or a hard link
    local,
  };

  TreeChange(const OperationParts& parts, Dispatcher& dispatcher, const Request& request)
      : p_(parts), dispatcher_(dispatcher), observer_(parts.observers), flight_(request.flight()) {}

  void will_create(ChangedName name, Entry kind);
  /// For a removal, or for the two names of a rename.
  void will_move(std::vector<ChangedName> names);
  void will_set(InodeId node, const Permissions& permissions);
  /// For an extended attribute.
  void will_change(const std::string& path);
  /// Call after a rename has made `file` a replicated one. The reply then waits for its publication.
  void publish_too(std::shared_ptr<storage::TrackedFile> file);

  /// Calls `answer` with 0 or EIO, at once or on another thread. The caller must hold no lock.
  void reply(Request request, std::function<void(Request&, int)> answer) &&;
  /// For a reply without a body.
  void reply(Request request) &&;

 private:
  void require_quorum();

  const OperationParts& p_;
  Dispatcher& dispatcher_;
  ObserverSwitch::Use observer_;
  const restart::Flight flight_;
  TreeQuorum* const quorum_ = observer_->tree().quorum();
  int (TreeQuorum::*await_)(const std::vector<std::string>&) = &TreeQuorum::await_manifest;
  bool waits_ = flight_.needs_quorum();  ///< a hot restart must not end the wait
  std::vector<ChangedName> names_;
  std::vector<std::string> paths_;
  std::shared_ptr<storage::TrackedFile> unpublished_;
};

/// The same for a request that Dispatcher::observe() runs, and for which TreeQuorum::runs() holds. `perform`
/// makes the change, and returns 0 or an errno. `happened`: the change preceded a hot restart.
void run_and_reply(const OperationParts& parts, Dispatcher& dispatcher, Observer& observer, Request& request,
                   const Op& op, bool happened, const std::vector<ChangedName>& names,
                   FunctionRef<int()> perform);

/// Returns a task that invalidates the names whose change the previous process answered with an error just
/// before it died. Call this before a hot restart serves requests, and run the task once it does: the task
/// waits for the locks of directories.
std::function<void()> unfinished_invalidations(const OperationParts& parts);

}  // namespace sluice::fuse
