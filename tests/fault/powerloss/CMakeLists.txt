# A loss of power at any point (docs/TESTING.md): operations recorded, images of what a disk may have then, a start on each.
add_library(simulated_disk OBJECT app_mount.cc disk.cc interpose.cc trace.cc)
target_link_libraries(simulated_disk PRIVATE sluice_fuse)
target_compile_options(simulated_disk PRIVATE $<$<CONFIG:Release>:-O2>)
set_target_properties(simulated_disk PROPERTIES UNITY_BUILD OFF)

add_executable(powerloss main.cc wakeups.cc world.cc primary_node.cc primary.cc replica.cc)
target_link_libraries(powerloss PRIVATE simulated_disk sluice_fuse apply_test_support PkgConfig::SQLITE3 Threads::Threads)
target_include_directories(powerloss PRIVATE "${CMAKE_SOURCE_DIR}")
# Thousands of images are made and compared.
target_compile_options(powerloss PRIVATE $<$<NOT:$<CONFIG:Debug>>:-O2>)
# SQLite's library must find the recording calls.
set_target_properties(powerloss PROPERTIES ENABLE_EXPORTS ON)

add_test(NAME powerloss.smoke COMMAND "${CMAKE_SOURCE_DIR}/tests/fault/powerloss/run" --binary $<TARGET_FILE:powerloss> --seed 1 --points 240 --steps 50)
set_tests_properties(powerloss.smoke PROPERTIES LABELS "powerloss" TIMEOUT 120)

# Its own test: without one of the node's syncs it must fail. name, suffix of the path, world, seed
foreach(mutation "names /data/fs primary 1" "log .seg replica 1" "wal -wal primary 2" "journal -journal primary 1"
        "database fs/a.db replica 1" "checksums checksums/a.db replica 1" "install /data/install replica 1")
  separate_arguments(parts UNIX_COMMAND "${mutation}")
  list(GET parts 0 name)
  list(GET parts 1 suffix)
  list(GET parts 2 world)
  list(GET parts 3 seed)
  add_test(NAME powerloss.finds_${name}
           COMMAND "${CMAKE_SOURCE_DIR}/tests/fault/powerloss/run" --binary $<TARGET_FILE:powerloss> --seed ${seed} --points 1200 --world ${world}
                   --forget ${suffix})
  set_tests_properties(powerloss.finds_${name} PROPERTIES LABELS "powerloss" TIMEOUT 240
                       PASS_REGULAR_EXPRESSION "FAILED: ")
endforeach()
