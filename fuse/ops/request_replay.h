#pragma once

#include "fuse/ops/open_nodes.h"

namespace sluice::fuse {

/// Answers requests that were completed before a hot restart and that the kernel has resent (see
/// fuse/restart/in_flight.h). Each method returns false if the request still has to be executed.
class RequestReplay {
 public:
  RequestReplay(const OperationParts& parts, NameResolver& names, OpenNodes& open_nodes)
      : p_(parts), names_(names), open_nodes_(open_nodes) {}

  bool answer_entry_again(Request& request);
  bool answer_open_again(Request& request, bool for_writing);
  bool answer_create_again(Request& request);

 private:
  const OperationParts& p_;
  NameResolver& names_;
  OpenNodes& open_nodes_;
};

}  // namespace sluice::fuse
