#include "tests/fault/sim/limits.h"

#include <sys/mman.h>

#include <algorithm>
#include <cstdio>
#include <cstring>
#include <span>

#include "base/check.h"

namespace sluice::sim {
namespace {

struct Count {
  const char* quote;
  unsigned long uses;
};

constexpr std::size_t kMostLimits = 32;
// Each seed runs in a child process, one at a time, so the table is in shared memory.
const std::span<Count> counts(static_cast<Count*>(::mmap(nullptr, kMostLimits * sizeof(Count),
                                                         PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS,
                                                         -1, 0)),
                              kMostLimits);

}  // namespace

void meet_limit(const char* quote) {
  const auto count = std::ranges::find_if(counts, [quote](const Count& one) {
    return one.quote == nullptr || std::strcmp(one.quote, quote) == 0;
  });
  CHECK(count != counts.end());
  *count = {quote, count->uses + 1};
}

void print_met_limits() {
  for (const Count& count : counts)
    if (count.quote != nullptr) std::printf("%8lu times: \"%s\"\n", count.uses, count.quote);
}

}  // namespace sluice::sim
