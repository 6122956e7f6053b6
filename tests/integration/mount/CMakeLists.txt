# Tests on a real mount: need root, /dev/fuse and the sqlite3 shell.
add_library(sluice_mount_support STATIC mount_fixture.cc)
target_link_libraries(sluice_mount_support PUBLIC sluice_fuse GTest::gtest GTest::gmock)
target_include_directories(sluice_mount_support PUBLIC "${CMAKE_SOURCE_DIR}")

sluice_test(
  mount_core_test
  SOURCES attributes_test.cc directory_test.cc lifecycle_test.cc observer_test.cc sqlite_test.cc
  LIBS sluice_mount_support PkgConfig::SQLITE3 BOTH_PATHS)

sluice_test(
  dying_process_test
  SOURCES dying_process_test.cc
  LIBS sluice_server sluice_test_support)
