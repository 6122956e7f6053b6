# Whole nodes as processes. Every case of every *_test.py in this folder becomes a CTest entry.

# A node that changes its role on command.
add_executable(role_node role_node.cc)
target_link_libraries(role_node PRIVATE sluice_server)

add_library(kill_at_step MODULE kill_at_step.cc)

file(GLOB modules CONFIGURE_DEPENDS *_test.py)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${modules} long_cases)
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
# The gate also skips the long cases. Unlike the slow ones, they run with sanitizers.
file(STRINGS long_cases long REGEX "^[^#]")
set(unknown ${long})
list(REMOVE_ITEM unknown ${cases})
if(unknown)
  message(FATAL_ERROR "long_cases lists tests that do not exist; rename or remove them there: ${unknown}")
endif()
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
  elseif(case IN_LIST long)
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
