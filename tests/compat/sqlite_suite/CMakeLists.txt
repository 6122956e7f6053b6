# SQLite's own test programs on the mount, in a reduced size (tests/compat/sqlite_suite/run without --small runs them in full).
add_test(NAME sqlite_suite COMMAND "${CMAKE_SOURCE_DIR}/tests/compat/sqlite_suite/run" --binary "${CMAKE_BINARY_DIR}/sluice" --small)
set_tests_properties(sqlite_suite PROPERTIES FIXTURES_REQUIRED sqlite_with_hooks LABELS "mount;release-only" TIMEOUT 1500 RUN_SERIAL ON)
