# Programs from outside the project on a primary and a replica: applications, and SQLite's own test programs.
sluice_command_test(compat.apps FULL CPU_BOUND TIMEOUT 1500
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/apps/run" --binary $<TARGET_FILE:sluice>)
sluice_command_test(compat.sqlite_suite FULL SERIAL TIMEOUT 1500
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/sqlite_suite/run" --binary $<TARGET_FILE:sluice> --small)
