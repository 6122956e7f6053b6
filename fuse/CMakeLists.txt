# The FUSE mount, and the part of capture that interprets file operations.
# No other library includes libfuse.
# The simulator redirects calls into and out of the SEPARATE files at link time.
sluice_library(sluice_fuse SEPARATE mount/mount.cc)
target_link_libraries(sluice_fuse PUBLIC sluice_base sluice_storage PRIVATE PkgConfig::FUSE3)
