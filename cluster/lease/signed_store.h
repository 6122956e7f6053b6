// Signs the documents of a lease store that others can write, such as the backup's bucket (decision 0021).
// The documents name the nodes to which a node sends its token, its clients' writes and their HTTP requests.
//
// A stored document is its text, "\nsluice-signatures", and for each signing key a space and
//   base64(HMAC-SHA256(key, "sluice lease 1\n" PLACE "\n" ("lease" | "record") "\n" TEXT))
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "cluster/lease/document_store.h"

namespace sluice::cluster {

struct DocumentKeys {
  std::vector<std::string> signing;
  /// A document needs a signature from one of these. If there are none, it needs no signature.
  std::vector<std::string> accepted;
};
/// Returns the current keys. Thread-safe; does not block.
using DocumentKeySource = std::function<Result<DocumentKeys>()>;

/// `place` names the documents' location, so that those of another cluster with the same keys are not valid.
/// Reads fail with Errc::corrupt unless the document is empty or has an accepted signature. The result has no
/// watch.
std::unique_ptr<DocumentStore> with_signatures(std::unique_ptr<DocumentStore> store, std::string place,
                                               DocumentKeySource keys);

}  // namespace sluice::cluster
