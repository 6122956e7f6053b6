# Repeats the tests of mapped files with memory pages of 64 KiB.
add_library(large_pages MODULE large_pages.cc)
set(preload env LD_PRELOAD=$<TARGET_FILE:large_pages>)
sluice_command_test(large_pages.wal_index COMMAND ${preload} $<TARGET_FILE:apply_test> --gtest_filter=Apply.Reader*)
sluice_command_test(large_pages.page_checksums COMMAND ${preload} $<TARGET_FILE:storage_test> --gtest_filter=PageChecksumsTest.*)
