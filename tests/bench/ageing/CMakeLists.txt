add_executable(bench_life life.cc "${PROJECT_SOURCE_DIR}/tests/support/temp_dir.cc")
target_link_libraries(bench_life PRIVATE sluice_backup PkgConfig::SQLITE3)
