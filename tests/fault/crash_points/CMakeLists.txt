# The counter-examples of WAL capture (docs/TESTING.md), driven through a SQLite with fault hooks that is built from
# Debian's source package when the tests run.
set(crash_points python3 "${CMAKE_CURRENT_SOURCE_DIR}/run.py")
add_test(NAME crash_points.prepare COMMAND ${crash_points} --prepare)
set_tests_properties(crash_points.prepare PROPERTIES FIXTURES_SETUP sqlite_with_hooks LABELS "mount" TIMEOUT 300)

set(cases A B B2 C C-alone D K E J F F-unix-excl F-unix-none G H I I-prime R-delete R-truncate R-persist S S-dies T
          Z Z-killed Z-killed-clients Z-killed-twice Z-stopped Z-stopped-alive
          O-idle O-writing O-reading O-publishing O-unpublished O-failed O-salt O-exclusive O-rollback O-journal O-new-journal O-unused O-closes
          O-twice O-replica)
foreach(case ${cases})
  set(tests crash_points.raw.${case} crash_points.${case})
  add_test(NAME crash_points.raw.${case} COMMAND ${crash_points} --raw ${case})
  add_test(NAME crash_points.${case} COMMAND ${crash_points} --binary ${CMAKE_BINARY_DIR}/sluice ${case})
  # O: orphans. On the plain path what they do with the files they have open ends at the dead mount.
  if(NOT case MATCHES "^O-" OR case MATCHES "^O-(new-journal|unused|closes)$")
    list(APPEND tests crash_points.plain.${case})
    add_test(NAME crash_points.plain.${case} COMMAND ${crash_points} --binary ${CMAKE_BINARY_DIR}/sluice ${case})
    set_tests_properties(crash_points.plain.${case} PROPERTIES ENVIRONMENT SLUICE_TEST_IO=plain)
  endif()
  set_tests_properties(${tests} PROPERTIES FIXTURES_REQUIRED sqlite_with_hooks LABELS "mount" TIMEOUT 120)
endforeach()
