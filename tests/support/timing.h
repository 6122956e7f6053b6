// Upper bounds on elapsed time. They depend on the machine's load, so only `tests/run --full` checks them. In
// the gate, a call that hangs still fails by the test's timeout.
#pragma once

#include <gtest/gtest.h>

#include <cstdlib>

#define EXPECT_ELAPSED_LT(elapsed, limit)              \
  if (std::getenv("SLUICE_CHECK_TIMING") == nullptr) { \
  } else                                               \
    EXPECT_LT(elapsed, limit)
