# Whole nodes as processes on loopback, used the way people use them. One CTest entry a class of cases.
foreach(group replication_test.TwoNodes replication_test.ReplicaWrites replication_test.Restarts
        command_line_test.Status command_line_test.ImportExport command_line_test.VerifyAndLog command_line_test.Help
        resync_test.Resync hot_restart_test.Primary hot_restart_test.Replica hot_restart_test.Ends hot_restart_test.Upgrade hot_restart_test.Systemd
        hot_restart_test.SystemdReplica application_test.Application plain_path_test.PlainPath chain_test.Chain chain_test.Circles orphan_test.Orphans
        foreign_writers_test.WithoutJournal foreign_writers_test.Copies foreign_writers_test.Becoming foreign_writers_test.NamesComeAndGo
        bad_input_test.Configuration bad_input_test.Resources bad_input_test.Network
        full_disk_test.FullDisk damage_test.DamagedLog damage_test.WhileNoNodeRan events_test.Events
        diverged_test.Diverged diverged_test.Promises quorum_test.Quorum quorum_test.HotRestart
        elected_hot_restart_test.Primary elected_hot_restart_test.Replica elected_hot_restart_test.LeaseEnds elected_hot_restart_test.Members
        halt_test.Commits halt_test.Writers halt_test.Ends halt_test.HotRestart)
  add_test(NAME cluster.${group}
           COMMAND python3 -B -m unittest -v ${group}
           WORKING_DIRECTORY "${CMAKE_CURRENT_SOURCE_DIR}")
  set_tests_properties(cluster.${group} PROPERTIES LABELS "cluster" TIMEOUT 300
                       ENVIRONMENT "SLUICE_BINARY=$<TARGET_FILE:sluice>")
endforeach()

# The plain I/O path: what matters most, again.
foreach(group replication_test.TwoNodes replication_test.ReplicaWrites replication_test.Restarts full_disk_test.FullDisk
        hot_restart_test.Primary hot_restart_test.Replica hot_restart_test.Ends quorum_test.Quorum halt_test.Commits halt_test.Ends halt_test.HotRestart)
  add_test(NAME cluster.plain.${group}
           COMMAND python3 -B -m unittest -v ${group}
           WORKING_DIRECTORY "${CMAKE_CURRENT_SOURCE_DIR}")
  set_tests_properties(cluster.plain.${group} PROPERTIES LABELS "cluster" TIMEOUT 300
                       ENVIRONMENT "SLUICE_BINARY=$<TARGET_FILE:sluice>;SLUICE_TEST_IO=plain")
endforeach()
# In a mount namespace of its own: it needs a /dev/fuse that everybody may open, as most machines have it.
add_test(NAME cluster.rootless
         COMMAND unshare --mount env SLUICE_OWN_MOUNTS=1 python3 -B -m unittest -v rootless_test
         WORKING_DIRECTORY "${CMAKE_CURRENT_SOURCE_DIR}")
set_tests_properties(cluster.rootless PROPERTIES LABELS "cluster" TIMEOUT 120
                     ENVIRONMENT "SLUICE_BINARY=$<TARGET_FILE:sluice>")

# Nodes that change their role when they are told.
add_executable(role_node role_node.cc)
target_link_libraries(role_node PRIVATE sluice_server)
target_include_directories(role_node PRIVATE "${CMAKE_SOURCE_DIR}")
foreach(path native plain)
  foreach(group role_test.Roles halt_test.Failover)
    add_test(NAME cluster.${path}.${group}
             COMMAND python3 -B -m unittest -v ${group}
             WORKING_DIRECTORY "${CMAKE_CURRENT_SOURCE_DIR}")
    set_tests_properties(cluster.${path}.${group} PROPERTIES LABELS "cluster" TIMEOUT 300
                         ENVIRONMENT "SLUICE_BINARY=$<TARGET_FILE:sluice>;SLUICE_ROLE_NODE=$<TARGET_FILE:role_node>;SLUICE_TEST_IO=${path}")
  endforeach()
endforeach()
