# The program: its flags, and what it prints.
sluice_library(sluice_cli OPTIMIZE_LESS)
target_link_libraries(sluice_cli PUBLIC sluice_host sluice_server sluice_volumes PRIVATE Boost::json PkgConfig::SQLITE3 yaml-cpp)

add_executable(sluice main.cc)
target_compile_options(sluice PRIVATE ${SLUICE_OPTIMIZE_LESS})
target_link_libraries(sluice PRIVATE sluice_cli)
target_link_options(sluice PRIVATE ${SLUICE_OWN_RUNTIME})
set_target_properties(sluice PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}")
