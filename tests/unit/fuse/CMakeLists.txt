sluice_test(
  fuse_unit_test
  SOURCES backing_tree_test.cc fusermount_test.cc inode_table_test.cc kind_test.cc mount_access_test.cc observer_switch_test.cc open_files_test.cc orphan_fence_test.cc
          passthrough_test.cc decisions_test.cc
          hot_restart_state_test.cc virtual_file_test.cc request_run_test.cc
  LIBS sluice_fuse sluice_test_support PkgConfig::SQLITE3 FULL "RequestRunTest.RunnerOnBusyMachine*")
