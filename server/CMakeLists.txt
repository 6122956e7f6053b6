# The node: its HTTP API, and the roles that connect the other libraries.
# The simulator replaces the SEPARATE files at link time, or must not link what they need.
sluice_library(sluice_server OPTIMIZE_LESS SEPARATE application/runner.cc maintenance/client_process.cc
               supervisor/connection_watch.cc supervisor/supervisor.cc)
target_link_libraries(sluice_server
  PUBLIC sluice_api sluice_process sluice_fuse
  PRIVATE Boost::json PkgConfig::SQLITE3 prometheus-cpp::core)

# Embeds the status page.
foreach(type html css js)
  file(READ page/status.${type} page_${type})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS page/status.${type})
endforeach()
configure_file(page/page_files.h.in generated/page_files.h @ONLY)
target_include_directories(sluice_server PRIVATE "${CMAKE_CURRENT_BINARY_DIR}/generated")
