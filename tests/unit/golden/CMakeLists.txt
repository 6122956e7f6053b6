# Tests against files that SQLite wrote: fixtures in data/, and the output of sqlite_actor, a process that tests can kill.
add_executable(sqlite_actor sqlite_actor.cc)
target_link_libraries(sqlite_actor PRIVATE PkgConfig::SQLITE3)

sluice_test(sqlite_golden_test
  SOURCES golden_data_test.cc journal_golden_test.cc schema_golden_test.cc sqlite_process.cc
          wal_golden_test.cc wal_index_golden_test.cc
  LIBS sluice_storage FULL "*SpilledTransactionKilledMidway/*_65536_*")
target_compile_definitions(sqlite_golden_test PRIVATE
  SLUICE_SQLITE_ACTOR="$<TARGET_FILE:sqlite_actor>"
  SLUICE_GOLDEN_DATA="${CMAKE_CURRENT_SOURCE_DIR}/data"
  SLUICE_DOCS="${CMAKE_SOURCE_DIR}/docs")
add_dependencies(sqlite_golden_test sqlite_actor)
