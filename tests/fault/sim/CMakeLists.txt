# The simulator (docs/internals/testing.md) runs a cluster in one process, in simulated time. It interposes libc's thread
# functions, so it conflicts with sanitizers.
add_executable(sim application.cc broken_lease.cc cluster.cc computer.cc file_model.cc file_workload.cc
  interpose.cc kernel.cc kernel_mount.cc lease_store.cc ledger.cc limits.cc log.cc main.cc mount.cc network.cc planted_faults.cc scheduler.cc
  served_locks.cc)
target_link_libraries(sim PRIVATE simulated_disk sluice_server sluice_test_support sluice_test_byte_copies apply_test_support Boost::json PkgConfig::SQLITE3 Threads::Threads)
target_include_directories(sim PRIVATE "${CMAKE_SOURCE_DIR}")
target_compile_options(sim PRIVATE $<$<NOT:$<CONFIG:Debug>>:-O2>)
# Export the interposed libc functions, so that shared libraries call them.
set_target_properties(sim PROPERTIES ENABLE_EXPORTS ON)
# Each WRAP(symbol) in these files redirects the product's calls of that function.
foreach(source kernel_mount.cc log.cc mount.cc planted_faults.cc)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
  file(READ ${source} text)
  string(REGEX REPLACE "\"\n +\"" "" text "${text}")  # the formatter splits long strings
  string(REGEX MATCHALL "\nWRAP[^\"]+\"[^\"]+" symbols "${text}")
  list(TRANSFORM symbols REPLACE "[^\"]+\"(.+)" "LINKER:--wrap=\\1,--require-defined=\\1")  # so a changed signature fails the build
  target_link_options(sim PRIVATE ${symbols})
endforeach()

set(sim $<TARGET_FILE:sim>)
foreach(sync quorum async)
  sluice_command_test(sim.short_${sync} CPU_BOUND COMMAND ${sim} --sync ${sync} --count 4)
  sluice_command_test(sim.replays_${sync} FULL CPU_BOUND COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/replay_test" ${sim} ${sync})
  sluice_command_test(sim.${sync} FULL CPU_BOUND TIMEOUT 1500 COMMAND ${sim} --sync ${sync} --count 100)
  sluice_command_test(sim.seeded_${sync} FULL CPU_BOUND COMMAND ${SLUICE_WITH_SEED} ${sim} --sync ${sync} --count 50)
  sluice_command_test(sim.short_forward_${sync} CPU_BOUND COMMAND ${sim} --sync ${sync} --forward --count 2)
  sluice_command_test(sim.forward_${sync} FULL CPU_BOUND TIMEOUT 1500 COMMAND ${sim} --sync ${sync} --forward --count 20)
  sluice_command_test(sim.seeded_forward_${sync} FULL CPU_BOUND
    COMMAND ${SLUICE_WITH_SEED} ${sim} --sync ${sync} --forward --count 15)
endforeach()
sluice_command_test(sim.short_response CPU_BOUND COMMAND ${sim} --response --count 3)
sluice_command_test(sim.response FULL CPU_BOUND TIMEOUT 1500 COMMAND ${sim} --response --count 100)
sluice_command_test(sim.forward_response FULL CPU_BOUND TIMEOUT 1500 COMMAND ${sim} --response --forward --count 20)
sluice_command_test(sim.replays_forward FULL CPU_BOUND COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/replay_test" ${sim} quorum --forward)

foreach(sync quorum async)
  foreach(forward "" forward)
    string(JOIN _ mode ${forward} ${sync})
    list(TRANSFORM forward PREPEND --)
    set(files ${sim} --files --sync ${sync} ${forward})
    sluice_command_test(sim.short_files_${mode} CPU_BOUND COMMAND ${files} --count 6)
    sluice_command_test(sim.files_${mode} FULL CPU_BOUND COMMAND ${files} --count 200)
    sluice_command_test(sim.seeded_files_${mode} FULL CPU_BOUND COMMAND ${SLUICE_WITH_SEED} ${files} --count 100)
  endforeach()
endforeach()
# For tests/fixed_seeds, if the very seed that failed is known.
sluice_command_test(sim.seeded_files_once FULL CPU_BOUND COMMAND ${SLUICE_WITH_SEED} ${sim} --files --sync quorum --count 1)
sluice_command_test(sim.replays_files FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/replay_test" ${sim} quorum --files --forward)

# The simulator must report each planted fault by the invariant that it breaks.
function(sim_finds name pattern)
  sluice_command_test(sim.finds_${name} FULL CPU_BOUND TIMEOUT 1500 COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/finds" "${pattern}" ${sim} ${ARGN})
endfunction()
sim_finds(an_endless_lease "^at .* s: I6: " --sync async --broken-lease)
sim_finds(a_missing_sync "^I7: .* is lost" --forget .seg)
sim_finds(an_unconfirmed_commit "^I7: .* is lost" --forward --broken-commit)
sim_finds(unsynced_files "come to rest: node . has" --files --plant unsynced-files)
sim_finds(an_early_publication "differs from the model: .*(is lost|wrong content)" --files --plant early-publication)
sim_finds(stray_directories "come to rest: node . has" --files --plant stray-directories)
