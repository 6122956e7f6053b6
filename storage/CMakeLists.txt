# File formats (sqlite/, ltx/), change log, page checksums, positions, snapshots, recovery, capture and apply.
# This library does not depend on FUSE, sockets or leases.
sluice_library(sluice_storage SEPARATE sqlite/wal_format.cc)
target_link_libraries(sluice_storage PUBLIC sluice_base PkgConfig::LZ4 PkgConfig::ISAL PRIVATE Boost::json OpenSSL::Crypto)

# The WAL checksum covers every committed byte. Under the thread sanitizer it would run at 2 MB/s, and capture would fall
# far behind the applications.
if(SLUICE_SANITIZE STREQUAL "thread")
  set_source_files_properties(sqlite/wal_format.cc PROPERTIES COMPILE_OPTIONS "-O2;-fno-sanitize=thread"
                              SKIP_PRECOMPILE_HEADERS ON)
endif()
