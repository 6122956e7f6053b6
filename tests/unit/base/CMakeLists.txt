sluice_test(base_unit_test
  SOURCES bytes_test.cc confined_test.cc errors_test.cc file_pool_test.cc os_test.cc parallel_test.cc strong_int_test.cc thread_pool_test.cc utf8_test.cc log_test.cc
          async_test.cc command_text_test.cc descriptor_passing_test.cc mutex_test.cc scheduler_test.cc subprocess_test.cc
  LIBS sluice_base Boost::json)
