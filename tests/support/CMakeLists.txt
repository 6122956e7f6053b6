# Fakes and helpers that several test programs share.
sluice_library(sluice_test_support)
target_link_libraries(sluice_test_support PUBLIC sluice_base PRIVATE Boost::json OpenSSL::Crypto)
