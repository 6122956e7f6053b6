# The mount: session, inode table, file system operations, passthrough, kernel invalidation, the node's own way through
# its mount; capture/ turns file operations into change sets. libfuse only here.
# The simulator replaces the SEPARATE files at link time.
sluice_library(sluice_fuse SEPARATE mount/mount.cc)
target_link_libraries(sluice_fuse PUBLIC sluice_base sluice_storage PRIVATE PkgConfig::FUSE3)
