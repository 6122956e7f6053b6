// The wal-index process for tests. Its socket is descriptor 3.
#include "storage/wal/wal_index_process.h"

int main() {
  return sluice::storage::serve_wal_index_process(3);
}
