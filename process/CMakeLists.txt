# Signals, child processes and systemd.
sluice_library(sluice_process OPTIMIZE_LESS)
target_link_libraries(sluice_process PUBLIC sluice_config PRIVATE PkgConfig::SYSTEMD)
