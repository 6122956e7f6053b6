# sluice_test(NAME SOURCES … LIBS … [LABELS …] [TIMEOUT seconds]): one GoogleTest program, one CTest entry per test case.
include(GoogleTest)
# BOTH_PATHS: once more, as plain.…, on the plain I/O path.
function(sluice_test name)
  cmake_parse_arguments(ARG "BOTH_PATHS" "TIMEOUT" "SOURCES;LIBS;LABELS" ${ARGN})
  add_executable(${name} ${ARG_SOURCES})
  target_link_libraries(${name} PRIVATE ${ARG_LIBS} sluice_test_support GTest::gtest GTest::gmock GTest::gtest_main)
  target_include_directories(${name} PRIVATE "${CMAKE_SOURCE_DIR}")
  if(NOT ARG_TIMEOUT)
    if(SLUICE_SANITIZE)
      set(ARG_TIMEOUT 300)  # several times slower
    else()
      set(ARG_TIMEOUT 60)
    endif()
  endif()
  gtest_discover_tests(${name} PROPERTIES TIMEOUT ${ARG_TIMEOUT} LABELS "${ARG_LABELS}" DISCOVERY_TIMEOUT 60)
  if(ARG_BOTH_PATHS)
    gtest_discover_tests(
      ${name} TEST_PREFIX plain. TEST_LIST ${name}_plain
      PROPERTIES TIMEOUT ${ARG_TIMEOUT} LABELS "${ARG_LABELS}" ENVIRONMENT SLUICE_TEST_IO=plain
      DISCOVERY_TIMEOUT 60)
  endif()
endfunction()

# What a test measures or shakes is in our libraries; optimising the tests themselves takes two fifths of their build.
# (bench_src and torture_src, which are load, are optimised.)
add_compile_options($<$<NOT:$<CONFIG:Debug>>:-O0>)

# One CMakeLists.txt per group of tests; a preset may build only some of them.
set(SLUICE_TEST_GROUPS
    "support;unit/base;unit/storage;unit/database;unit/sqlite;unit/ltx;unit/apply;unit/fuse;unit/replication;unit/cluster;unit/server;fault/model;unit/golden;integration/mount;integration/capture;integration/cluster;fuzz;bench;fault/torture;fault/cluster_torture;fault/powerloss;fault/sim;bench/scale;fault/crash_points;compat/sqlite_suite;compat/apps"
    CACHE STRING "Groups of tests to build")
foreach(group ${SLUICE_TEST_GROUPS})
  add_subdirectory(${group})
endforeach()

add_test(NAME layering COMMAND python3 -B "${CMAKE_CURRENT_SOURCE_DIR}/lint/layering")
