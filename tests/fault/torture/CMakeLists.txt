add_compile_options($<$<CONFIG:Release>:-O2>)
# The torture test (docs/internals/testing.md): a worker process in C++, an orchestrator in Python.
add_executable(torture_worker worker/main.cc worker/control.cc worker/database.cc worker/ledger.cc worker/model.cc
               worker/profile.cc worker/writer.cc worker/churner.cc worker/reader.cc worker/verify.cc)
target_link_libraries(torture_worker PRIVATE PkgConfig::SQLITE3 Threads::Threads)

set(torture "${CMAKE_SOURCE_DIR}/tests/fault/torture/run" --worker $<TARGET_FILE:torture_worker>)

# The oracle must detect and name each kind of damage that a replication bug could cause.
foreach(damage lost torn sum counter body rolled-back phantom mixed)
  sluice_command_test(torture.oracle.finds_${damage} FULL CPU_BOUND COMMAND ${torture} --raw --seed 1 --sabotage ${damage})
endforeach()
sluice_command_test(torture.raw_directory FULL SERIAL COMMAND ${torture} --raw --seed 1 --seconds 10)

list(APPEND torture --binary $<TARGET_FILE:sluice>)
sluice_command_test(torture.two_nodes.short SERIAL TIMEOUT 600 COMMAND ${torture} --seed 1 --seconds 10)
sluice_command_test(torture.two_nodes.without_hot_restart FULL SERIAL TIMEOUT 600 COMMAND ${torture} --seed 1 --seconds 60 --no-hot-restart)
sluice_command_test(torture.two_nodes.seeded FULL SERIAL TIMEOUT 600 COMMAND ${SLUICE_WITH_SEED} ${torture} --seconds 60)
