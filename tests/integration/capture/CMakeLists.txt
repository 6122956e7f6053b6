# Real mounts, real sqlite3 processes, capture in this process.
sluice_test(capture_test SOURCES capture_test.cc capture_clients_test.cc capture_durability_test.cc
  capture_power_test.cc capture_full_disk_test.cc capture_damage_test.cc capture_fixture.cc failing_syncs.cc LIBS sluice_fuse sluice_test_support BOTH_PATHS
  FULL "*EveryTransactionIsCaptured/*_512_*:*EveryTransactionIsCaptured/truncate_1024_normal:*LargeTransactionIsStreamed")
sluice_test(quorum_commit_test SOURCES quorum_commit_test.cc capture_fixture.cc LIBS sluice_fuse sluice_test_support BOTH_PATHS)
