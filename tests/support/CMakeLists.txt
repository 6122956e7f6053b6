# Fakes and helpers that several test programs share.
sluice_library(sluice_test_support)
set_target_properties(sluice_test_support PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)  # tests use other flags
target_link_libraries(sluice_test_support PUBLIC sluice_base PRIVATE Boost::json OpenSSL::Crypto)
