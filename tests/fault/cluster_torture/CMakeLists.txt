# A short run of each kind; the long ones are started by hand (docs/TESTING.md).
foreach(sync quorum async)
  add_test(NAME torture.cluster.${sync}
           COMMAND "${CMAKE_SOURCE_DIR}/tests/fault/cluster_torture/run" --binary ${CMAKE_BINARY_DIR}/sluice --sync ${sync} --seed 1 --seconds 60)
  set_tests_properties(torture.cluster.${sync} PROPERTIES LABELS "torture" TIMEOUT 600 RUN_SERIAL ON)
endforeach()
