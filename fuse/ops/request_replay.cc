#include "fuse/ops/request_replay.h"

#include "fuse/protocol.h"

namespace sluice::fuse {

bool RequestReplay::answer_entry_again(Request& request) {
  if (!request.flight().done_before()) return false;
  EntryReply reply;
  reply.node = InodeId(request.flight().node());
  FileKind kind{};
  if (const int err = open_nodes_.stat_node(reply.node, reply.attr, kind); err != 0) {
    request.error(err);
    return true;
  }
  reply.entry_timeout_s = entry_timeout_s(kind);
  reply.attr_timeout_s = names_.attr_timeout_s(kind, reply.attr);
  request.entry(reply);
  return true;
}

bool RequestReplay::answer_open_again(Request& request, bool for_writing) {
  const auto handle = p_.handles.restored(request.flight().unique());
  const auto file = handle ? p_.handles.find(*handle) : std::nullopt;
  const auto node = file ? p_.nodes.find(file->node) : std::nullopt;
  if (!node) return false;
  OpenReply reply = open_nodes_.make_open_reply(OpenState{nullptr, node->backing_id}, *handle, node->kind,
                                                true, request.thread_id());
  if (node->kind == FileKind::virtual_file) reply.flags = protocol::kOpenDirectIo | protocol::kOpenNoFlush;
  if (file->incomplete) reply.bypass_cache();
  if (for_writing && !file->write_access)
    reply.flags |= protocol::kOpenDirectIo;  // FileOps::needs_fallback()
  request.open(reply);
  return true;
}

bool RequestReplay::answer_create_again(Request& request) {
  const auto handle = p_.handles.restored(request.flight().unique());
  const auto file = handle ? p_.handles.find(*handle) : std::nullopt;
  if (!file) return false;
  EntryReply entry;
  entry.node = file->node;
  FileKind kind{};
  if (const int err = open_nodes_.stat_node(file->node, entry.attr, kind); err != 0) {
    request.error(err);
    return true;
  }
  entry.entry_timeout_s = entry_timeout_s(kind);
  entry.attr_timeout_s = names_.attr_timeout_s(kind, entry.attr);
  const auto node = p_.nodes.find(file->node);
  request.create(entry, open_nodes_.make_open_reply(OpenState{nullptr, node ? node->backing_id : 0}, *handle,
                                                    node ? node->kind : FileKind::plain, file->write_access,
                                                    request.thread_id()));
  return true;
}

}  // namespace sluice::fuse
