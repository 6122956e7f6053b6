# Checks of the tree that are fast enough for the gate. tests/run --full also runs tidy.
foreach(check dropped_results format layering links lock_order path_calls quoted_limits)
  sluice_command_test(lint.${check} COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/${check}")
endforeach()
