cmake_minimum_required(VERSION 3.25)
project(sluice VERSION 0.1.0 LANGUAGES CXX C)

list(APPEND CMAKE_MODULE_PATH "${CMAKE_SOURCE_DIR}/cmake")
include(Options)
include(Warnings)
include(Sanitizers)
include(Dependencies)
include(Library)

set(SLUICE_FOLDERS "base;proto;storage;fuse;replication;cluster;server" CACHE STRING "Folders to build")
foreach(folder ${SLUICE_FOLDERS})
  add_subdirectory(${folder})
endforeach()

if(SLUICE_BUILD_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()
