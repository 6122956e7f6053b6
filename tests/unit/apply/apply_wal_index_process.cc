// The process that maps wal-indexes for a node of the tests; its socket is descriptor 3.
#include "storage/wal/wal_index_process.h"

int main() {
  return sluice::storage::apply::serve_wal_index_process(3);
}
