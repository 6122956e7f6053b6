# Whole nodes as processes. Every case of every *_test.py in this folder becomes a CTest entry.

# A node that changes its role on command.
add_executable(role_node role_node.cc)
target_link_libraries(role_node PRIVATE sluice_server)

add_library(kill_at_step MODULE kill_at_step.cc)

file(GLOB modules CONFIGURE_DEPENDS *_test.py)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${modules})
execute_process(COMMAND ${SLUICE_PYTHON} -B "${CMAKE_SOURCE_DIR}/tests/support/list_tests.py" OUTPUT_VARIABLE cases
                WORKING_DIRECTORY "${CMAKE_CURRENT_SOURCE_DIR}" COMMAND_ERROR_IS_FATAL ANY)

# These cases handle a gigabyte, or wait ten seconds or more for a timer to expire.
set(slow become_idle beyond_the_lock_page orphans_in_every_state lost_member_can_be_removed follows_during_an_outage halt_expires halt_ends
         holder_worker_is_killed holder_becomes_the_primary frozen_node block_a_demoted_node LeaseLoss.*by_default
         through_a_long_wal LeaseLossWithoutImmutableFiles.test_writers repeated_halts also_the_lease_store share_one_timeout
         quorum_cluster_recovers AtEveryStep no_longer_in_sync down_for_a_while without_a_quorum_steps_down after_a_failed_promotion handoff_test.Static
         slow_link_test.Distant SlowStore LargePacketsAreLost RollingChanges write_wait_test.Upgrade write_wait_test.Handoff
         through_both_rounds right_after_its_change test_every_system_call survive_the_creation_of_the_index
         # With a sanitizer, an upgrade can take so long that the members replace the primary.
         handoffs_fail_no_upload
         # These need programs that only --full installs, or move a hundred megabytes.
         lease_stores_test backup_clouds_test reflinks failed_disk_sends brings_the_version_back backup_trust_test.Clock litefs_test.Fly NewestLitestream Seaweed restore_resumes snapshot_in_parts server_side_encryption)
list(JOIN slow "|" slow)
# These cases take about seven seconds or more. Unlike the slow ones, they also run with sanitizers.
set(long hands_over_before_it_stops healing_test.FullDisk healing_test.StoreOutage OldLitestream lags_in_one_database handoff_test.Elected.test_stop
         lagging_member_does_not_lead WithoutQuorum.test_removals HungStore.test_newer_state mode_changes_under_load old_clone_does_not_lead
         moves_to_new_addresses Forwarded.test_changes_fail an_epoch_that_it_missed clone_acknowledges fences_a_reader_that_stays
         delays_its_demotion idle_node_has_few_threads from_an_earlier_epoch forced_survivor grows_and_shrinks_under_load
         open_journal_without_posix_locks_is_not encrypted_databases_are_replicated_after kills_under_load_with_a_quorum
         WithoutQuorum.test_changes_fail_and_both Encrypted.test_replica_refuses_commits_to_a_local promote_waits_for_the_last_commit
         although_it_renews_its_lease shows_a_failover_and_its_loss elected_hot_restart_test.Primary.test_kills_under_load
         lease_is_renewed_after_hot_restart wals_stay_bounded open_at_node_exit elected_primary_fetches_the_database_again
         reports_a_silent_primary every_role_with_certificates lag_covers_the_whole_chain snapshot_from_the_current_epoch_does_not_lead_alone
         replicas_join_once_everything branch_of_a_busy_database follower_test.Follower.test_row_never restarts_continue_and_keep
         pending_database_does_not_go_back damaged_database_stays_withheld_through keeps_a_discarded_commit_in_place
         read_of_a_discarded_commit large_transactions_schema_changes_and_vacuum roles_switch_back_and_forth new_names_despite_a_slow_link
         ready_only_with_the_restored_databases readers_survive_hot_restarts git_works_on_every_node Quorum.test_primary_moves_first
         keeps_a_renamed_database_if cannot_store_its_counter elected_node_fetches_newer_metadata candidate_takes_deletions_and_renames
         kills_while_roles_change clones_become_new_members waits_for_a_directory_lock through_compaction_retention_and_a_handoff
         waiting_client_can_be_killed leftover_wal_does_not_affect forced_primary_removes_the_lost when_no_worker_can_restart
         a_second_failover_brings_back opens_a_database_while_it_arrives files_test.Replication.test_content_is_sent_once
         candidate_catches_up_before_it_leads pending_database_is_listed connections_with_passthrough_must_close_once
         takes_the_token_from_a_silent_replica every_node_copies_locally unreachable_store_fails_the_commit
         candidate_takes_the_files_with_the_commits without_waiting_for_its_backfill test_verify_repair open_and_write_another_database
         earlier_version_that_was_put_back writer_that_stalls_for_seconds DuringCloses increments_in_a_rollback_database
         pending_databases_stay_until Static.test_rename_and_removal_wait restarts_as_the_primary_dies large_transactions_rollbacks
         UnreadableDestination.test_import_replaces_it waits_for_previous_wal_index_process migration_test.Quorum.test_empty_node
         read_while_its_other_names_change fail_no_request_and_keep_websockets test_frozen_worker_is_replaced
         elected_cluster_recovers_after_losing_every_disk DuringCommits.test_exchange_of_files failover_continues_one_history
         hot_restart_test.Primary.test_kills_under_load failover_moves_discarded_files large_file_delays_only
         while_restored_databases_appear start_frees_a_killed_worker Names.test_commands_and_output killed_primary_that_restarts_at_once every_point_survives_compaction)
list(JOIN long "|" long)
# --full repeats these cases on the plain I/O path.
set(everyday_use backup branch delta durability early_recovery follower confinement containment file_sets files formats identity metadata name_races names ordinary_files replica_clients
                 rename restore tree_quorum unjournaled users volume)
list(JOIN everyday_use "|" everyday_use)
set(also_plain "^(${everyday_use}|replication|full_disk|halt|role|forwarding|forwarding_files)_test|^hot_restart_test[.](Primary|Replica|Ends)[.]|^quorum_test[.]Quorum")
# These cases also run with nodes that are built with a sanitizer.
set(also_sanitized "^(setup|access|proxy|durability|delta|tls|backup|backup_encryption|backup_trust|branch|early_recovery|follower|replication|command_line|events|role|file_sets|files|files_backup|identity|metadata|rename|forwarding|forwarding_files|tree_quorum)_test|^halt_test[.]Commits|^quorum_test[.]Quorum|^handoff_test|^healing_test")

set(env SLUICE_BINARY=$<TARGET_FILE:sluice> SLUICE_LEASE_TESTS=$<TARGET_FILE:test_lease_stores>
        SLUICE_ROLE_NODE=$<TARGET_FILE:role_node> SLUICE_KILL_AT_STEP=$<TARGET_FILE:kill_at_step>
        "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}")
if(SLUICE_SANITIZE)
  list(FILTER cases INCLUDE REGEX "${also_sanitized}")
  list(FILTER cases EXCLUDE REGEX "${slow}")
  list(APPEND env SLUICE_TEST_PATIENCE=4)
endif()
foreach(case ${cases})
  set(scope "")
  if(case MATCHES "${slow}")
    set(scope FULL TIMEOUT 900)
  elseif(case MATCHES "${long}")
    set(scope FULL)
  endif()
  sluice_command_test(cluster.${case} ${scope} ENV ${env} COMMAND ${SLUICE_PYTHON} -m unittest ${case})
  if(case MATCHES "${also_plain}" AND NOT SLUICE_SANITIZE)
    sluice_command_test(cluster.plain.${case} FULL ENV ${env} SLUICE_TEST_IO=plain COMMAND ${SLUICE_PYTHON} -m unittest ${case})
  endif()
endforeach()

if(NOT SLUICE_SANITIZE)
  sluice_command_test(demo ENV ${env} COMMAND "${CMAKE_SOURCE_DIR}/deploy/demo" --no-setup)
endif()
