# The differential test (docs/internals/testing.md).
set(differential "${CMAKE_CURRENT_SOURCE_DIR}/run" --binary $<TARGET_FILE:sluice>)
sluice_command_test(differential.short CPU_BOUND COMMAND ${differential} --seed 1 --examples 8)
foreach(io native plain)
  sluice_command_test(differential.fresh_seed.${io} FULL CPU_BOUND
                      COMMAND ${SLUICE_WITH_FRESH_SEED} ${differential} --io ${io} --seconds 60)
endforeach()
