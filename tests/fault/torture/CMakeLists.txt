add_compile_options($<$<CONFIG:Release>:-O2>)
# The torture test (docs/TESTING.md): a worker process in C++, an orchestrator in Python.
add_executable(torture_worker worker/main.cc worker/control.cc worker/database.cc worker/ledger.cc worker/model.cc
               worker/profile.cc worker/writer.cc worker/churner.cc worker/reader.cc worker/verify.cc)
target_link_libraries(torture_worker PRIVATE PkgConfig::SQLITE3 Threads::Threads)

set(torture "${CMAKE_SOURCE_DIR}/tests/fault/torture/run" --worker $<TARGET_FILE:torture_worker>)

# The oracle first: damage that a replicator's bug could do is found and called by its name.
foreach(damage lost torn sum counter body rolled-back phantom mixed)
  add_test(NAME torture.oracle.finds_${damage} COMMAND ${torture} --raw --seed 1 --sabotage ${damage})
  set_tests_properties(torture.oracle.finds_${damage} PROPERTIES LABELS "torture" TIMEOUT 60)
endforeach()
add_test(NAME torture.raw_directory COMMAND ${torture} --raw --seed 1 --seconds 10)
set_tests_properties(torture.raw_directory PROPERTIES LABELS "torture" TIMEOUT 120 PROCESSORS 2)

# One seed for ever, one that is new every day.
string(TIMESTAMP today "%Y%m%d")
foreach(seed 1 ${today})
  add_test(NAME torture.two_nodes.seed_${seed}
           COMMAND ${torture} --binary ${CMAKE_BINARY_DIR}/sluice --seed ${seed} --seconds 60)
  set_tests_properties(torture.two_nodes.seed_${seed} PROPERTIES LABELS "torture" TIMEOUT 600 RUN_SERIAL ON)
endforeach()
