# A node's settings and secrets. The simulator replaces the SEPARATE file at link time.
sluice_library(sluice_config OPTIMIZE_LESS SEPARATE make_leaser.cc)
target_compile_definitions(sluice_config PUBLIC SLUICE_VERSION="${PROJECT_VERSION}")
target_link_libraries(sluice_config PUBLIC sluice_base sluice_net sluice_storage sluice_replication sluice_cluster sluice_backup PRIVATE Boost::json "${CCTZ_LIBRARY}" yaml-cpp)
