# Big and many (docs/PERFORMANCE.md). Here only that it works with some hundred databases, and what is bounded is.
if(TARGET sluice)
  add_test(NAME scale.smoke
           COMMAND "${CMAKE_SOURCE_DIR}/tests/bench/scale/run" --databases 300 --dirs 10 --writers 40 --seconds 2
                   --binary $<TARGET_FILE:sluice>)
  set_tests_properties(scale.smoke PROPERTIES LABELS "scale" TIMEOUT 180)
endif()
