# It links only sluice_host, which shows that those tools need neither the node nor libfuse.
sluice_test(host_test SOURCES directory_test.cc dotenv_test.cc in_place_test.cc protect_test.cc time_phrase_test.cc undo_update_test.cc LIBS sluice_host)
