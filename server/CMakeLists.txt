# The node: configuration, HTTP API, command line, and the roles that connect the other libraries.
# The simulator replaces the SEPARATE files at link time, or must not link what they need.
sluice_library(sluice_server OPTIMIZE_LESS SEPARATE application/runner.cc config/make_leaser.cc maintenance/client_process.cc
               supervisor/connection_watch.cc supervisor/supervisor.cc)
target_compile_definitions(sluice_server PUBLIC SLUICE_VERSION="${PROJECT_VERSION}")
target_link_libraries(sluice_server
  PUBLIC sluice_base sluice_net sluice_storage sluice_fuse sluice_replication sluice_cluster sluice_backup
  PRIVATE Boost::json PkgConfig::SQLITE3 prometheus-cpp::core yaml-cpp)

# Embeds the status page.
foreach(type html css js)
  file(READ page/status.${type} page_${type})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS page/status.${type})
endforeach()
configure_file(page/page_files.h.in generated/page_files.h @ONLY)
target_include_directories(sluice_server PRIVATE "${CMAKE_CURRENT_BINARY_DIR}/generated")

add_executable(sluice cli/main.cc)
target_compile_options(sluice PRIVATE ${SLUICE_OPTIMIZE_LESS})
target_link_libraries(sluice PRIVATE sluice_server)
set_target_properties(sluice PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}")
