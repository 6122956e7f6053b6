add_compile_options($<$<CONFIG:Release>:-O2>)
# The benchmark (docs/internals/benchmarks.md): a worker process in C++, an orchestrator in Python.
add_executable(bench_worker worker/main.cc worker/worker.cc worker/processes.cc worker/writes.cc worker/reads.cc
               worker/concurrent.cc worker/requests.cc)
target_link_libraries(bench_worker PRIVATE PkgConfig::SQLITE3 Threads::Threads)
add_executable(bench_web_app web_app.cc)
target_link_libraries(bench_web_app PRIVATE PkgConfig::SQLITE3 Threads::Threads)

# These runs check that the benchmarks work and read back correct data. They do not check speed.
sluice_command_test(bench.quick FULL SERIAL
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/run" --quick --binary $<TARGET_FILE:sluice> --worker $<TARGET_FILE:bench_worker>)
set(table "${CMAKE_CURRENT_SOURCE_DIR}/all" --quick --binary $<TARGET_FILE:sluice> --programs $<TARGET_FILE_DIR:bench_worker>)
sluice_command_test(bench.all FULL CPU_BOUND TIMEOUT 600 COMMAND ${table})
sluice_command_test(bench.all_previous FULL CPU_BOUND COMMAND ${table} --previous $<TARGET_FILE:sluice> --only cluster.proxy-post)
sluice_command_test(scale.smoke FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/scale/run" --databases 300 --dirs 10 --writers 40 --seconds 2 --binary $<TARGET_FILE:sluice>)
sluice_command_test(bench.backup FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/backup" --size 16 --databases 20 --seconds 1 --rounds 1 --binary $<TARGET_FILE:sluice>)
sluice_command_test(bench.proxy FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/proxy" --seconds 1 --rounds 1 --size 16 --upload 32 --binary $<TARGET_FILE:sluice>)
sluice_command_test(bench.standby FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/standby" --rounds 1 --binary $<TARGET_FILE:sluice>)
sluice_command_test(bench.volumes FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/volumes" --size 16 --idle 2 --binary $<TARGET_FILE:sluice>)
sluice_command_test(bench.writers FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/writers" --seconds 1 --rounds 1 --binary $<TARGET_FILE:sluice>)
sluice_command_test(bench.files FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/files" --size 16 --tree 200 --many 500 --rounds 1 --binary $<TARGET_FILE:sluice>)
pkg_check_modules(LIBPQ QUIET IMPORTED_TARGET libpq)  # from deploy/setup --nightly
if(LIBPQ_FOUND)
  target_compile_definitions(bench_web_app PRIVATE HAVE_LIBPQ)
  target_link_libraries(bench_web_app PRIVATE PkgConfig::LIBPQ)
  sluice_command_test(bench.web FULL SERIAL
    COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/web" --seconds 1 --rounds 1 --binary $<TARGET_FILE:sluice> --app $<TARGET_FILE:bench_web_app>)
endif()
add_subdirectory(ageing)
sluice_command_test(bench.ageing FULL CPU_BOUND
  COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/ageing/run" --hours 2 --seconds 5 --binary $<TARGET_FILE:sluice> --life $<TARGET_FILE:bench_life>)
