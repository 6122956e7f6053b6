#pragma once

#include "fuse/ops/ops_base.h"
#include "fuse/ops/request_replay.h"
#include "fuse/ops/tree_change.h"

namespace sluice::fuse {

/// Handles the FUSE requests on names and directories.
class NamespaceOps : OpsBase {
 public:
  explicit NamespaceOps(const OpsBase& base) : OpsBase(base) {}

  void lookup(Request request, InodeId parent, const char* name);
  void forget(InodeId node, std::uint64_t lookups);
  void readlink(Request request, InodeId id);
  void mknod(Request request, InodeId parent, const std::string& name, mode_t mode);
  void mkdir(Request request, InodeId parent, const std::string& name, mode_t mode);
  void symlink(Request request, const std::string& target, InodeId parent, const std::string& name);
  void link(Request request, InodeId id, InodeId parent, const std::string& name);
  void unlink(Request request, InodeId parent, const std::string& name);
  void rmdir(Request request, InodeId parent, const std::string& name);
  void rename(Request request, InodeId parent, const std::string& name, InodeId new_parent,
              const std::string& new_name, unsigned flags);
  /// RENAME_EXCHANGE. EINVAL unless both are regular files that cannot be databases, and equally local.
  void exchange(Request request, InodeId parent, const std::string& name, InodeId other_parent,
                const std::string& other_name);
  void readdir(Request request, InodeId id, std::size_t size, std::int64_t offset);
  void fsyncdir(Request request, InodeId id);
  void statfs(Request request);

 private:
  bool is_unused_side_file(const NodeView& directory, const std::string& name) const;
  struct Removal;
  struct Renaming;

  void answer_lookup(Request& request, InodeId parent, std::string_view name);
  void make_entry(Request request, const Creation& creation, TreeChange::Entry kind,
                  FunctionRef<int(const std::string&)> make);
  int make_entry_now(const Creation& creation, const std::string& path,
                     FunctionRef<int(const std::string&)> make, EntryReply& reply);
  int run_or_replay(const ObserverSwitch::Use& observer, const Op& op, bool happened,
                    FunctionRef<int()> perform);
  void observe_unlink(Request request, InodeId parent, const std::string& name, const std::string& path,
                      const Removal& removal, const std::function<int()>& perform);
  int unlink_now(InodeId parent, const std::string& name, const Removal& removal);
  void report_entry(InodeId parent, const std::string& name);
  void report_rename(const Renaming& r);
  std::optional<std::string> settled_path(InodeId parent, const std::string& name);
  int describe_rename(const Request& caller, Renaming& r, Op& op, std::string& path, std::string& new_path);
  void reply_with_entry(TreeChange change, Request request, const EntryReply& reply);
  bool is_surely_plain(const std::string& path, const struct stat& st) const;
  int exchange_now(const restart::Flight& flight, const ChangedName& one, const ChangedName& other);
  /// I24: 0, or the errno that refuses the rename.
  int check_new_names(const std::string& from, const std::string& to, FileKind kind) const;
  int rename_now(const Renaming& r);
  void reclassify(const Renaming& r, const std::string& to);
  void note_rename(const Renaming& renaming);
  void forget_rename(const std::optional<NodeView>& source);
  int link_now(const restart::Flight& flight, InodeId id, InodeId parent, const std::string& name,
               EntryReply& reply);
  bool needs_hidden_name(const std::optional<NodeView>& node) const;

  RequestReplay replay_{p_, names_, open_nodes_};
  /// For lookups that wait for a replacement. They hold a directory lock, for which the disk pool may be
  /// waiting.
  ThreadPool lookups_{"lookup", 2};
};

}  // namespace sluice::fuse
