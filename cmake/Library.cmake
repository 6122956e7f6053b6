# For code that spends its time in system calls and in other libraries. -O1 takes a quarter less time to compile than -O2.
set(SLUICE_OPTIMIZE_LESS $<$<CONFIG:Release>:-O1>)
if(SLUICE_SANITIZE)
  set(SLUICE_OPTIMIZE_LESS -Og)  # compiles in half the time of -O1, which is what the sanitizer presets use otherwise
endif()

# The precompiled header that the libraries share, once for each level of optimisation. CMake needs a source file to attach it to.
file(CONFIGURE OUTPUT empty.cc CONTENT "")
set(SLUICE_COMMON_HEADERS
  <algorithm> <array> <atomic> <chrono> <condition_variable> <deque> <functional> <map> <memory> <mutex> <optional> <set>
  <span> <string> <thread> <unordered_map> <vector> <boost/system/result.hpp> <fmt/format.h>)
foreach(target sluice_common_headers sluice_less_optimized_headers)
  add_library(${target} OBJECT EXCLUDE_FROM_ALL "${CMAKE_BINARY_DIR}/empty.cc")
  target_link_libraries(${target} PRIVATE Boost::headers fmt::fmt)
  target_precompile_headers(${target} PRIVATE ${SLUICE_COMMON_HEADERS})
endforeach()
target_compile_options(sluice_less_optimized_headers PRIVATE ${SLUICE_OPTIMIZE_LESS})

# sluice_library(NAME [OPTIMIZE_LESS] [SEPARATE files...]): a static library of every source file below the current folder, except main.cc.
#
# Each subfolder is compiled as one translation unit, so that its files parse the common headers and instantiate the common
# templates once. File-local names must therefore be unique within a subfolder. SEPARATE files get their own object file.
function(sluice_library name)
  cmake_parse_arguments(ARG "OPTIMIZE_LESS" "" "SEPARATE" ${ARGN})
  file(GLOB_RECURSE sources CONFIGURE_DEPENDS RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" *.cc)
  list(REMOVE_ITEM sources main.cc)
  add_library(${name} STATIC ${sources})
  target_include_directories(${name} PUBLIC "${CMAKE_SOURCE_DIR}")
  set_target_properties(${name} PROPERTIES UNITY_BUILD_MODE GROUP)
  if(ARG_OPTIMIZE_LESS)
    target_compile_options(${name} PRIVATE ${SLUICE_OPTIMIZE_LESS})
    target_precompile_headers(${name} REUSE_FROM sluice_less_optimized_headers)
  else()
    target_precompile_headers(${name} REUSE_FROM sluice_common_headers)
  endif()
  # With a precompiled header, g++ reports impossible overflows inside std::string.
  target_compile_options(${name} PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-array-bounds -Wno-stringop-overflow -Wno-stringop-overread>)
  foreach(source ${sources})
    if(NOT source IN_LIST ARG_SEPARATE)
      get_filename_component(folder "${name}/${source}" DIRECTORY)
      string(MAKE_C_IDENTIFIER "${folder}" group)
      set_source_files_properties(${source} PROPERTIES UNITY_GROUP ${group})
    endif()
  endforeach()
endfunction()
