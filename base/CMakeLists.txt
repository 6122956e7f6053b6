# General-purpose code that depends on no other folder.
# The simulator replaces the SEPARATE files at link time.
sluice_library(sluice_base SEPARATE log.cc)
target_link_libraries(sluice_base PUBLIC Boost::headers fmt::fmt Threads::Threads PRIVATE spdlog::spdlog)
