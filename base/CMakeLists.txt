# What nobody in particular owns and everybody may use; depends on nothing of ours.
sluice_library(sluice_base)
target_link_libraries(sluice_base PUBLIC Boost::headers fmt::fmt Threads::Threads PRIVATE spdlog::spdlog)
