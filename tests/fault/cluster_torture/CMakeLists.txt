# An elected cluster of real processes under kills, partitions and full disks.
set(torture "${CMAKE_CURRENT_SOURCE_DIR}/run" --binary $<TARGET_FILE:sluice>)
set(forward ${torture} --replica-writes forward --seed 2)
sluice_command_test(torture.cluster.short CPU_BOUND TIMEOUT 600 COMMAND ${torture} --sync quorum --seed 1 --seconds 10)
sluice_command_test(torture.cluster.forward.short CPU_BOUND TIMEOUT 600 COMMAND ${forward} --sync quorum --seconds 10)
foreach(sync quorum async)
  sluice_command_test(torture.cluster.${sync} FULL CPU_BOUND TIMEOUT 600 COMMAND ${torture} --sync ${sync} --seed 1 --seconds 60)
  sluice_command_test(torture.cluster.forward.${sync} FULL CPU_BOUND TIMEOUT 600 COMMAND ${forward} --sync ${sync} --seconds 60)
endforeach()
