# Unmodified applications on both nodes.
add_test(NAME apps COMMAND "${CMAKE_SOURCE_DIR}/tests/compat/apps/run" --binary "${CMAKE_BINARY_DIR}/sluice")
set_tests_properties(apps PROPERTIES LABELS "mount;release-only" TIMEOUT 1500 RUN_SERIAL ON)
