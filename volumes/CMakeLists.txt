# The service that gives containers their volumes.
sluice_library(sluice_volumes OPTIMIZE_LESS)
target_link_libraries(sluice_volumes PUBLIC sluice_host sluice_server PRIVATE Boost::json)
