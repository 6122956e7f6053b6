add_compile_options($<$<CONFIG:Release>:-O2>)
# The benchmark (docs/PERFORMANCE.md): a worker process in C++, an orchestrator in Python.
add_executable(bench_worker worker/main.cc worker/worker.cc worker/processes.cc worker/writes.cc worker/reads.cc
               worker/concurrent.cc)
target_link_libraries(bench_worker PRIVATE PkgConfig::SQLITE3 Threads::Threads)

# Its figures mean nothing next to other tests; that it runs, and that what it reads back is right, does.
if(TARGET sluice)
  add_test(NAME bench.quick
           COMMAND "${CMAKE_SOURCE_DIR}/tests/bench/run" --quick --binary $<TARGET_FILE:sluice> --worker $<TARGET_FILE:bench_worker>)
  set_tests_properties(bench.quick PROPERTIES LABELS "bench" TIMEOUT 180 RUN_SERIAL TRUE)
endif()
