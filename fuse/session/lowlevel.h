// Includes libfuse's low-level API at a fixed version. Only source files under fuse/ may include this.
#pragma once

#define FUSE_USE_VERSION 314
#include <fuse_lowlevel.h>
