cmake_minimum_required(VERSION 4.4)
# Assertions (base/check.h) stay on in every build; NDEBUG only affects third-party headers.
# Debug information would add a quarter to the build time. For a debugger, configure with -DCMAKE_CXX_FLAGS=-g.
set(CMAKE_CXX_FLAGS_RELEASE "-O2 -DNDEBUG" CACHE STRING "Compiler flags of the release build")
# deploy/toolchain installs GCC 16 beside an older default compiler.
find_program(SLUICE_GXX NAMES g++-16 g++)
if(SLUICE_GXX MATCHES "-16$" AND NOT CMAKE_CXX_COMPILER AND NOT DEFINED ENV{CXX})
  set(CMAKE_CXX_COMPILER g++-16)
  set(CMAKE_C_COMPILER gcc-16)
endif()
project(sluice VERSION 0.3.0 LANGUAGES CXX C)

list(APPEND CMAKE_MODULE_PATH "${CMAKE_SOURCE_DIR}/cmake")
include(Options)
include(Warnings)
include(Sanitizers)
include(Dependencies)
include(Library)

foreach(folder base net proto storage fuse replication cluster backup config api process server host volumes cli)
  add_subdirectory(${folder})
endforeach()
if(SLUICE_CSI)
  add_subdirectory(csi)
endif()
include(Packaging)

if(SLUICE_BUILD_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()
