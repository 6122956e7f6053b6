# The types of a node's HTTP API, and its client.
sluice_library(sluice_api OPTIMIZE_LESS)
target_link_libraries(sluice_api PUBLIC sluice_config PRIVATE Boost::json)
