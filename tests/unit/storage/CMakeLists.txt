sluice_test(storage_test
  SOURCES change_log_test.cc change_log_recovery_test.cc change_log_fault_test.cc
          page_checksums_test.cc snapshot_test.cc store_test.cc manifest_test.cc marker_store_test.cc recovery_plan_test.cc tree_decisions_test.cc
          file_content_test.cc name_limits_test.cc
  LIBS sluice_storage sluice_test_support)
target_compile_definitions(storage_test PRIVATE SLUICE_DOCS="${CMAKE_SOURCE_DIR}/docs")
sluice_test(epoch_store_test SOURCES epoch_store_test.cc lineage_test.cc LIBS sluice_storage sluice_test_support)
sluice_test(capture_unit_test SOURCES capture_pipeline_test.cc capture_state_test.cc file_capture_test.cc wal_overlay_test.cc
  LIBS sluice_storage sluice_test_support PkgConfig::SQLITE3)
