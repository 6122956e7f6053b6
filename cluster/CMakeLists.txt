# Primary election, the lease interface and the lease stores.
sluice_library(sluice_cluster OPTIMIZE_LESS)
target_link_libraries(sluice_cluster PUBLIC sluice_base sluice_net sluice_storage
                      PRIVATE Boost::json Boost::url)
