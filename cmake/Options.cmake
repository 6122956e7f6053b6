# Build options and language settings shared by every target.
set(CMAKE_CXX_STANDARD 20)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)

option(CMAKE_UNITY_BUILD "Compile several source files at once (see Library.cmake)" ON)
set(CMAKE_UNITY_BUILD_BATCH_SIZE 0)

option(SLUICE_BUILD_TESTS "Build the tests" OFF)
option(SLUICE_BUNDLE_LIBRARIES "Put the libraries into the packages; a distribution turns this off to use its own" ON)
option(SLUICE_CSI "Build the Kubernetes CSI plugin, which needs gRPC" OFF)
option(SLUICE_FUZZ "Build the libFuzzer targets (clang only)" OFF)
option(SLUICE_WERROR "Treat warnings as errors; deploy/setup turns this on for the tests in CI" OFF)
set(SLUICE_SANITIZE "" CACHE STRING "Sanitizers: empty, 'address' (with UBSan) or 'thread'")

if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()

# Delay g++'s garbage collection until its heap reaches 512 MiB, which compiles a little faster.
if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
  add_compile_options(--param=ggc-min-heapsize=524288)
endif()
