include(Testing)

# Test code is not optimised, which saves two fifths of its build time. The load generators override this.
add_compile_options(-O0)

if(SLUICE_FUZZ)
  set(groups fuzz)
else()
  set(groups unit/base unit/net unit/ltx unit/apply unit/fuse unit/replication unit/cluster unit/backup unit/server
             integration/capture integration/cluster)
  if(NOT SLUICE_SANITIZE STREQUAL "thread")
    list(APPEND groups unit/storage unit/database unit/sqlite fuzz)
  endif()
  if(NOT SLUICE_SANITIZE)
    list(APPEND groups lint unit/formats unit/golden unit/large_pages integration/mount compat deploy bench
         fault/crash_points fault/differential fault/model fault/powerloss fault/sim fault/system fault/torture)
  endif()
endif()
if(CMAKE_CROSSCOMPILING)
  list(FILTER groups INCLUDE REGEX "^unit/")
  list(APPEND groups arm64)
endif()
foreach(group support ${groups})
  add_subdirectory(${group})
endforeach()
