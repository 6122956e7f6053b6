# The power-loss test (docs/internals/testing.md) records file operations, builds the disk images that a power loss
# could leave, and runs recovery on each image.
add_library(simulated_disk OBJECT app_mount.cc disk.cc interpose.cc trace.cc)
target_link_libraries(simulated_disk PRIVATE sluice_fuse)
target_compile_options(simulated_disk PRIVATE $<$<CONFIG:Release>:-O2>)
set_target_properties(simulated_disk PROPERTIES UNITY_BUILD OFF)

add_executable(powerloss main.cc wakeups.cc world.cc primary_node.cc primary.cc replica.cc)
target_link_libraries(powerloss PRIVATE simulated_disk sluice_fuse apply_test_support PkgConfig::SQLITE3 Threads::Threads)
target_include_directories(powerloss PRIVATE "${CMAKE_SOURCE_DIR}")
# Optimised, because the test builds and compares thousands of images.
target_compile_options(powerloss PRIVATE $<$<NOT:$<CONFIG:Debug>>:-O2>)
# Export the interposed libc functions, so that the SQLite library calls them.
set_target_properties(powerloss PROPERTIES ENABLE_EXPORTS ON)

set(powerloss $<TARGET_FILE:powerloss>)
sluice_command_test(powerloss.smoke CPU_BOUND COMMAND ${powerloss} --seed 1 --points 240 --steps 50)
sluice_command_test(powerloss.seeded FULL CPU_BOUND COMMAND ${SLUICE_WITH_SEED} ${powerloss} --points 1200)

# The suite must report `loss` when the node's syncs of the paths that end in `suffix` are left out. A primary
# rolls its files forward from its log, so only the syncs of that log qualify there.
function(finds_missing_sync name suffix world loss)
  sluice_command_test(powerloss.finds_${name} FULL CPU_BOUND EXPECT "FAILED: ${world}, seed [0-9]+, point [^\n]*${loss}"
    COMMAND ${powerloss} --seed 1 --points 1200 --world ${world} --forget ${suffix})
endfunction()
set(lost_commit " was acknowledged, the replica is at ")
finds_missing_sync(primary_log .seg primary " was shipped, ")
finds_missing_sync(log .seg replica "${lost_commit}")
finds_missing_sync(database fs/a.db replica ": a[.]db: at [0-9a-f/]+: ")  # other content than that of its position
finds_missing_sync(checksums checksums/a.db replica ": a[.]db: [0-9a-f]+${lost_commit}")
finds_missing_sync(install /data/install replica "${lost_commit}")
