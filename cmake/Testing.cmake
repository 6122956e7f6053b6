# Functions that register tests with CTest. Every test runs through tests/support/isolate.
# A FULL test gets the label ${SLUICE_PART}, by which tests/runner/parts.py selects it. The gate runs the tests without a label.
include(GoogleTest)
set(SLUICE_PYTHON /opt/sluice-tests/python/bin/python3)  # see tests/support/install_python
set(SLUICE_LAUNCHER "${CMAKE_SOURCE_DIR}/tests/support/isolate")
if(SLUICE_SANITIZE)
  list(APPEND SLUICE_LAUNCHER "${CMAKE_SOURCE_DIR}/tests/support/check_sanitizers")
endif()
set(SLUICE_WITH_SEED "${CMAKE_SOURCE_DIR}/tests/support/with_seed")

# sluice_test(NAME SOURCES files... [LIBS targets...] [TIMEOUT seconds] [BOTH_PATHS] [FULL filter])
# Builds a GoogleTest program and registers each of its cases.
#   BOTH_PATHS  registers each case again as plain.CASE, on the plain I/O path
#   FULL        a GoogleTest filter for the cases that are too slow for the gate
function(sluice_test name)
  cmake_parse_arguments(ARG "BOTH_PATHS" "TIMEOUT;FULL" "SOURCES;LIBS" ${ARGN})
  add_executable(${name} ${ARG_SOURCES})
  target_link_libraries(${name} PRIVATE ${ARG_LIBS} sluice_test_support sluice_test_byte_copies GTest::gtest GTest::gmock GTest::gtest_main)
  target_precompile_headers(${name} REUSE_FROM sluice_test_headers)
  set_target_properties(${name} PROPERTIES TEST_LAUNCHER "${SLUICE_LAUNCHER}")
  if(SLUICE_SANITIZE OR CMAKE_CROSSCOMPILING)
    set(ARG_TIMEOUT 600)
  elseif(NOT ARG_TIMEOUT)
    set(ARG_TIMEOUT 120)
  endif()
  set(common DISCOVERY_MODE PRE_TEST DISCOVERY_TIMEOUT 60 NO_PRETTY_VALUES PROPERTIES TIMEOUT ${ARG_TIMEOUT})
  set(plain TEST_PREFIX plain. ${common} ENVIRONMENT SLUICE_TEST_IO=plain)
  gtest_discover_tests(${name} TEST_FILTER "*-${ARG_FULL}" ${common})
  if(ARG_BOTH_PATHS)
    gtest_discover_tests(${name} TEST_FILTER "*-${ARG_FULL}" ${plain})
  endif()
  if(ARG_FULL)
    gtest_discover_tests(${name} TEST_FILTER "${ARG_FULL}" ${common} LABELS ${SLUICE_PART})
    if(ARG_BOTH_PATHS)
      gtest_discover_tests(${name} TEST_FILTER "${ARG_FULL}" ${plain} LABELS ${SLUICE_PART})
    endif()
  endif()
endfunction()

# sluice_command_test(NAME [FULL] [CPU_BOUND] [SERIAL] [TIMEOUT seconds] [EXPECT regex] [ENV name=value...] COMMAND words...)
# Registers a command as a test.
#   FULL       the gate does not run it
#   CPU_BOUND  it keeps a core busy
#   SERIAL     no other test runs beside it
#   EXPECT     it passes if its output matches, whatever its exit status; a failed setup must not print that
function(sluice_command_test name)
  cmake_parse_arguments(ARG "FULL;CPU_BOUND;SERIAL" "TIMEOUT;EXPECT" "ENV;COMMAND" ${ARGN})
  if(NOT ARG_TIMEOUT)
    set(ARG_TIMEOUT 300)
  endif()
  add_test(NAME ${name} COMMAND ${SLUICE_LAUNCHER} ${ARG_COMMAND})
  set_tests_properties(${name} PROPERTIES TIMEOUT ${ARG_TIMEOUT} RUN_SERIAL ${ARG_SERIAL} SKIP_REGULAR_EXPRESSION "OK [(]skipped=[0-9]+[)]")
  set_property(TEST ${name} PROPERTY ENVIRONMENT PYTHONDONTWRITEBYTECODE=1 ${ARG_ENV})
  if(ARG_FULL)
    set_property(TEST ${name} PROPERTY LABELS ${SLUICE_PART})
  endif()
  if(ARG_CPU_BOUND)
    # It takes the slots of one core (tests/runner/ctest.py). CTest starts the costliest tests first.
    set_tests_properties(${name} PROPERTIES PROCESSORS 3 COST ${ARG_TIMEOUT})
  endif()
  if(ARG_EXPECT)
    set_property(TEST ${name} PROPERTY PASS_REGULAR_EXPRESSION "${ARG_EXPECT}")
  endif()
endfunction()
