# Checks of the tree that are fast enough for the gate. tests/run --nightly also runs tidy --all.
foreach(check commands dropped_results format layering links lock_order path_calls polling quoted_limits)
  sluice_command_test(lint.${check} COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/${check}")
endforeach()
sluice_command_test(lint.scripts COMMAND env -C "${CMAKE_SOURCE_DIR}" tests/lint/scripts)
sluice_command_test(lint.tidy CPU_BOUND TIMEOUT 900 COMMAND env -C "${CMAKE_SOURCE_DIR}" tests/lint/tidy)
sluice_command_test(lint.linters ENV "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}" COMMAND ${SLUICE_PYTHON} -m unittest linters_test)
