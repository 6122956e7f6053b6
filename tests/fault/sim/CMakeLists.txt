# Clusters in one process, in simulated time (docs/TESTING.md). It has the C library's threads for itself, as a sanitizer would.
if(SLUICE_SANITIZE)
  return()
endif()
add_executable(sim application.cc broken_lease.cc cluster.cc computer.cc interpose.cc lease_store.cc ledger.cc log.cc main.cc
  mount.cc network.cc scheduler.cc)
target_link_libraries(sim PRIVATE simulated_disk sluice_server sluice_test_support apply_test_support PkgConfig::SQLITE3 Threads::Threads)
target_include_directories(sim PRIVATE "${CMAKE_SOURCE_DIR}")
target_compile_options(sim PRIVATE $<$<NOT:$<CONFIG:Debug>>:-O2>)
# Other libraries must find the simulated calls.
set_target_properties(sim PROPERTIES ENABLE_EXPORTS ON)

set(sim "${CMAKE_SOURCE_DIR}/tests/fault/sim/run" --binary $<TARGET_FILE:sim>)
foreach(sync quorum async)
  add_test(NAME sim.${sync} COMMAND ${sim} --sync ${sync} --count 500)
  add_test(NAME sim.replays_${sync} COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/replay_test" $<TARGET_FILE:sim> ${sync})
endforeach()
# Its own tests. If the holder of a lease never learns that it is over, two nodes must be seen to commit at once; without the syncs of the
# change log a loss of power must be seen to lose something.
add_test(NAME sim.finds_an_endless_lease COMMAND ${sim} --sync async --count 400 --broken-lease)
add_test(NAME sim.finds_a_missing_sync COMMAND ${sim} --count 100 --forget .seg)
set_tests_properties(sim.finds_an_endless_lease PROPERTIES PASS_REGULAR_EXPRESSION "I6: ")
set_tests_properties(sim.finds_a_missing_sync PROPERTIES PASS_REGULAR_EXPRESSION "FAILED: ")
set_tests_properties(sim.quorum sim.async sim.replays_quorum sim.replays_async sim.finds_an_endless_lease sim.finds_a_missing_sync
                     PROPERTIES LABELS "sim;release-only" TIMEOUT 1500)
