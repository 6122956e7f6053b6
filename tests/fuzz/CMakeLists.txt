# Each folder corpus/NAME belongs to the fuzz target NAME.cc, which defines LLVMFuzzerTestOneInput. The fuzz preset links the
# target with libFuzzer (tests/fuzz/run). Every other build links it with a test that replays the corpus.
file(GLOB names CONFIGURE_DEPENDS RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" *.cc)
list(REMOVE_ITEM names corpus_replay_test.cc)
list(TRANSFORM names REPLACE "[.]cc$" "")

add_custom_target(fuzzers)
add_library(corpus_replay OBJECT corpus_replay_test.cc)
target_link_libraries(corpus_replay PUBLIC GTest::gtest GTest::gtest_main)
foreach(name ${names})
  add_executable(fuzz_${name} ${name}.cc)
  add_dependencies(fuzzers fuzz_${name})
  target_link_libraries(fuzz_${name} PRIVATE sluice_backup sluice_replication sluice_test_support)
  if(SLUICE_FUZZ)
    target_link_options(fuzz_${name} PRIVATE -fsanitize=fuzzer)
  else()
    target_link_libraries(fuzz_${name} PRIVATE corpus_replay)
    sluice_command_test(fuzz_${name} ENV "SLUICE_CORPUS_DIR=${CMAKE_CURRENT_SOURCE_DIR}/corpus/${name}"
      COMMAND $<TARGET_FILE:fuzz_${name}>)
  endif()
endforeach()
