# The tools that manage a machine. They know a node only through its API, so they link neither the node nor libfuse.
sluice_library(sluice_host OPTIMIZE_LESS)
target_link_libraries(sluice_host PUBLIC sluice_api sluice_process PRIVATE Boost::json)
