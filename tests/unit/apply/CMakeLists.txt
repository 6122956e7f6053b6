# The replica's apply against real SQLite connections, in this process and in others.
add_executable(apply_reader apply_reader.cc)
target_link_libraries(apply_reader PRIVATE PkgConfig::SQLITE3)
add_library(apply_test_support STATIC support.cc)
target_include_directories(apply_test_support PUBLIC "${CMAKE_SOURCE_DIR}")
target_link_libraries(apply_test_support PUBLIC sluice_storage sluice_test_support PkgConfig::SQLITE3)
add_executable(apply_wal_index_process apply_wal_index_process.cc)
target_include_directories(apply_wal_index_process PRIVATE "${CMAKE_SOURCE_DIR}")
target_link_libraries(apply_wal_index_process PRIVATE sluice_storage)
target_compile_definitions(apply_test_support PRIVATE SLUICE_APPLY_WAL_INDEX_PROCESS="$<TARGET_FILE:apply_wal_index_process>")
add_dependencies(apply_test_support apply_wal_index_process)
add_executable(apply_worker apply_worker.cc)
target_link_libraries(apply_worker PRIVATE apply_test_support)

sluice_test(apply_test
  SOURCES apply_wal_test.cc apply_readers_test.cc apply_verify_test.cc apply_install_test.cc apply_recovery_test.cc apply_resync_test.cc
          apply_parts_test.cc apply_faults_test.cc apply_idle_test.cc apply_forwarding_test.cc forwarded_writer_test.cc
          apply_components_test.cc apply_tree_test.cc gated_vfs.cc
  LIBS apply_test_support sluice_test_support)
target_compile_definitions(apply_test PRIVATE
  SLUICE_APPLY_READER="$<TARGET_FILE:apply_reader>" SLUICE_APPLY_WORKER="$<TARGET_FILE:apply_worker>")
add_dependencies(apply_test apply_reader apply_worker)

sluice_test(apply_hot_restart_test BOTH_PATHS SOURCES apply_hot_restart_test.cc LIBS apply_test_support sluice_test_support)

sluice_test(apply_diverged_test SOURCES apply_diverged_test.cc LIBS apply_test_support sluice_test_support)
