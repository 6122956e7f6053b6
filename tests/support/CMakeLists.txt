# Fakes and helpers that several test programs share.
sluice_library(sluice_test_support)
set_target_properties(sluice_test_support PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)  # tests use other flags
target_link_libraries(sluice_test_support PUBLIC sluice_base PRIVATE Boost::json OpenSSL::Crypto)

# The precompiled header of the GoogleTest programs. It belongs to a program, so that it gets the flags of one.
add_executable(sluice_test_headers "${CMAKE_BINARY_DIR}/empty.cc")
target_link_libraries(sluice_test_headers PRIVATE Boost::headers fmt::fmt GTest::gmock GTest::gtest_main)
target_precompile_headers(sluice_test_headers PRIVATE ${SLUICE_COMMON_HEADERS} <filesystem> <fstream> <future> <random>
  <gmock/gmock.h> <gtest/gtest.h>)
