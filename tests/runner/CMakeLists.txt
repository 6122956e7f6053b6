sluice_command_test(runner ENV "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}" COMMAND ${SLUICE_PYTHON} -m unittest runner_test)
