# The differential test (docs/internals/testing.md).
set(differential "${CMAKE_CURRENT_SOURCE_DIR}/run" --binary $<TARGET_FILE:sluice>)
sluice_command_test(differential.short CPU_BOUND COMMAND ${differential} --seed 1 --examples 4)
sluice_command_test(differential.short_forward CPU_BOUND COMMAND ${differential} --replica-writes forward --seed 1 --examples 3)
foreach(io native plain)
  sluice_command_test(differential.seeded_forward.${io} FULL CPU_BOUND
                      COMMAND ${SLUICE_WITH_SEED} ${differential} --replica-writes forward --io ${io} --seconds 60)
  sluice_command_test(differential.seeded.${io} FULL CPU_BOUND
                      COMMAND ${SLUICE_WITH_SEED} ${differential} --io ${io} --seconds 60)
endforeach()
