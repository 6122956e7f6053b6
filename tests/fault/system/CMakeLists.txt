# The whole-system test (docs/internals/testing.md).
set(system "${CMAKE_CURRENT_SOURCE_DIR}/run" --binary $<TARGET_FILE:sluice>)
sluice_command_test(system.short CPU_BOUND TIMEOUT 600 COMMAND ${system} --seed 22148 --rounds 1 --features all,response)
sluice_command_test(system.name_watcher ENV "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}:${CMAKE_SOURCE_DIR}/tests/support"
  COMMAND ${SLUICE_PYTHON} -m unittest name_watcher_test)

# These run alone. With two of them on two cores, a node can wait for a processor until its short lease has ended.
set(seeded FULL SERIAL TIMEOUT 900 COMMAND ${SLUICE_WITH_SEED} ${system} --seconds 120)
foreach(name single_instance replacements volumes)
  sluice_command_test(system.seeded.${name} FULL SERIAL TIMEOUT 1200
    ENV SLUICE_BINARY=$<TARGET_FILE:sluice>
        "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}:${CMAKE_SOURCE_DIR}/tests/compat:${CMAKE_SOURCE_DIR}/tests/integration/cluster"
    COMMAND ${SLUICE_PYTHON} -m unittest ${name}_test)
endforeach()
sluice_command_test(system.seeded.all ${seeded})
sluice_command_test(system.seeded.async ${seeded} --features all,no_quorum)
sluice_command_test(system.seeded.response ${seeded} --features all,response)
sluice_command_test(system.seeded.subset ${seeded} --features random)
sluice_command_test(system.seeded.subset_without_forwarding ${seeded} --features random,elections,no_forward)
