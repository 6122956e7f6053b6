sluice_test(ltx_test
  SOURCES checksum_test.cc format_test.cc codec_test.cc golden_test.cc compactor_test.cc corruption_test.cc
  LIBS sluice_storage)
target_compile_definitions(ltx_test PRIVATE "LTX_GOLDEN_DIR=\"${CMAKE_CURRENT_SOURCE_DIR}/golden\"")
