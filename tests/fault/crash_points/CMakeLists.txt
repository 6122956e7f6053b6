# Crash-point tests of capture (docs/internals/testing.md). They use a SQLite with fault hooks, built from
# Debian's source package by deploy/setup --tests.
set(crash_points ${SLUICE_PYTHON} "${CMAKE_CURRENT_SOURCE_DIR}/run.py")

set(cases
    unpublished_commit_with_survivor unpublished_commit_without_survivor unpublished_commit_recovered_first
    torn_index_header_with_survivor torn_index_header_without_survivor wal_restart_without_header
    wal_restart_without_frames exclusive_before_first_access exclusive_after_first_access
    stale_shm_then_exclusive stale_shm_then_unix_excl stale_shm_then_unix_none
    stale_checkpoint_after_wal_reset persistent_wal_reused unpublished_commit_in_persistent_wal
    unpublished_commit_at_wal_restart hot_journal_delete hot_journal_truncate hot_journal_persist
    multi_database_commit crash_after_super_journal_removal crash_before_file_truncation
    unsalted_lost_in_recovery unsalted_node_killed_first unsalted_client_killed_first
    unsalted_node_killed_repeatedly unsalted_node_stopped_after_client unsalted_node_stopped_before_client
    orphan_idle orphan_writing orphan_reading orphan_publishing orphan_unpublished_commit orphan_failed_commit
    orphan_unsalted_frames orphan_exclusive orphan_rollback_transaction orphan_finds_new_journal
    orphan_creates_journal orphan_unused_connection orphan_closes_last orphan_repeated_restarts
    orphan_on_replica)
foreach(case ${cases})
  set(mounted ${crash_points} --binary $<TARGET_FILE:sluice> ${case})
  sluice_command_test(crash_points.raw.${case} FULL COMMAND ${crash_points} --raw ${case})
  sluice_command_test(crash_points.${case} COMMAND ${mounted})
  # On the plain path, an orphan's I/O on open files fails at the dead mount, so most orphan cases do not apply.
  if(NOT case MATCHES "^orphan_" OR case MATCHES "^orphan_(creates_journal|unused_connection|closes_last)$")
    sluice_command_test(crash_points.plain.${case} FULL ENV SLUICE_TEST_IO=plain COMMAND ${mounted})
  endif()
endforeach()
