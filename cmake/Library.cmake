# The precompiled header that all libraries share. CMake needs a source file to attach it to.
file(CONFIGURE OUTPUT empty.cc CONTENT "")
add_library(sluice_common_headers OBJECT "${CMAKE_BINARY_DIR}/empty.cc")
target_link_libraries(sluice_common_headers PRIVATE Boost::headers fmt::fmt)
target_precompile_headers(sluice_common_headers PRIVATE
  <algorithm> <array> <atomic> <chrono> <condition_variable> <deque> <functional> <map> <memory> <mutex> <optional> <set>
  <span> <string> <thread> <unordered_map> <vector> <boost/system/result.hpp> <fmt/format.h>)

# sluice_library(NAME [SEPARATE files...]): a static library of every source file below the current folder, except main.cc.
#
# Each subfolder is compiled as one translation unit, so that its files parse the common headers and instantiate the common
# templates once. File-local names must therefore be unique within a subfolder. SEPARATE files get their own object file.
function(sluice_library name)
  cmake_parse_arguments(ARG "" "" "SEPARATE" ${ARGN})
  file(GLOB_RECURSE sources CONFIGURE_DEPENDS RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" *.cc)
  list(REMOVE_ITEM sources cli/main.cc)
  add_library(${name} STATIC ${sources})
  target_include_directories(${name} PUBLIC "${CMAKE_SOURCE_DIR}")
  set_target_properties(${name} PROPERTIES UNITY_BUILD_MODE GROUP)
  target_precompile_headers(${name} REUSE_FROM sluice_common_headers)
  # With a precompiled header, g++ 12 reports impossible overflows inside std::string.
  target_compile_options(${name} PRIVATE $<$<CXX_COMPILER_ID:GNU>:-Wno-array-bounds -Wno-stringop-overflow -Wno-stringop-overread>)
  foreach(source ${sources})
    if(NOT source IN_LIST ARG_SEPARATE)
      get_filename_component(folder "${name}/${source}" DIRECTORY)
      string(MAKE_C_IDENTIFIER "${folder}" group)
      set_source_files_properties(${source} PROPERTIES UNITY_GROUP ${group})
    endif()
  endforeach()
endfunction()
