sluice_test(sqlite_unit_test
  SOURCES committed_view_test.cc database_header_test.cc freelist_test.cc journal_test.cc wal_copy_test.cc wal_format_test.cc
          database_format_test.cc wal_index_test.cc wal_reader_test.cc
  LIBS sluice_storage sluice_test_support)
