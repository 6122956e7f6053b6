# The FUSE mount, and capture, which turns the primary's commits into change sets.
# No other library includes libfuse.
# The simulator replaces the SEPARATE files at link time.
sluice_library(sluice_fuse SEPARATE mount/mount.cc)
target_link_libraries(sluice_fuse PUBLIC sluice_base sluice_storage PRIVATE PkgConfig::FUSE3)
