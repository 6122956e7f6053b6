# Programs from outside the project on a primary and a replica: drivers, applications, and SQLite's own test programs.
set(env SLUICE_BINARY=$<TARGET_FILE:sluice>
  "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}:${CMAKE_SOURCE_DIR}/tests/integration/cluster:${CMAKE_SOURCE_DIR}/tests/support")
foreach(suite applications drivers engines)
  sluice_command_test(compat.${suite} FULL CPU_BOUND TIMEOUT 900 ENV ${env} COMMAND ${SLUICE_PYTHON} -m unittest ${suite}_test)
endforeach()
sluice_command_test(compat.plain.drivers FULL CPU_BOUND TIMEOUT 900 ENV ${env} SLUICE_TEST_IO=plain
  COMMAND ${SLUICE_PYTHON} -m unittest drivers_test)
sluice_command_test(compat.sqlite_suite FULL SERIAL TIMEOUT 1500
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/sqlite_suite/run" --binary $<TARGET_FILE:sluice> --small)
foreach(application Django Express)
  sluice_command_test(compat.web.${application} FULL CPU_BOUND TIMEOUT 900 ENV ${env}
    COMMAND ${SLUICE_PYTHON} -m unittest web_test.${application})
endforeach()
foreach(suite forwarded_django monitoring openapi page web_servers)
  sluice_command_test(compat.${suite} FULL CPU_BOUND ENV ${env} COMMAND ${SLUICE_PYTHON} -m unittest ${suite}_test)
endforeach()
foreach(setup Failover EveryNode TwoMachines)
  sluice_command_test(compat.rolling_restart.${setup} FULL CPU_BOUND TIMEOUT 900 ENV ${env}
    COMMAND ${SLUICE_PYTHON} -m unittest rolling_restart_test.${setup})
endforeach()
sluice_command_test(compat.web.example FULL ENV ${env} COMMAND "${CMAKE_SOURCE_DIR}/deploy/examples/django/run")
foreach(engine Chroma ChromaIngest ChromaServer LevelDb)
  sluice_command_test(compat.open_files.${engine} FULL CPU_BOUND TIMEOUT 900 ENV ${env}
    COMMAND ${SLUICE_PYTHON} -m unittest open_files_test.${engine})
endforeach()
# These run alone. An upgrade may cut a request after five seconds, and beside another test Gitea's writes take that long.
foreach(application NodeRed Gitea PocketBase)
  sluice_command_test(compat.on_primary.${application} FULL SERIAL TIMEOUT 900 ENV ${env}
    COMMAND ${SLUICE_PYTHON} -m unittest on_primary_test.${application})
endforeach()
file(GLOB unmodified_tests CONFIGURE_DEPENDS RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" unmodified_*_test.py)
foreach(file IN LISTS unmodified_tests)
  string(REGEX REPLACE "^unmodified_(.*)_test[.]py$" "\\1" application "${file}")
  sluice_command_test(compat.unmodified.${application} FULL CPU_BOUND TIMEOUT 900 ENV ${env}
    COMMAND ${SLUICE_PYTHON} -m unittest unmodified_${application}_test)
endforeach()
