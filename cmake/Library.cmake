# sluice_library(NAME [SEPARATE files...]): a static library of every source file below the current folder, except main.cc.
#
# Each subfolder is compiled as one translation unit, so that its files parse the common headers and instantiate the common
# templates once. File-local names must therefore be unique within a subfolder. SEPARATE files get their own object file.
function(sluice_library name)
  cmake_parse_arguments(ARG "" "" "SEPARATE" ${ARGN})
  file(GLOB_RECURSE sources CONFIGURE_DEPENDS RELATIVE "${CMAKE_CURRENT_SOURCE_DIR}" *.cc)
  list(REMOVE_ITEM sources main.cc)
  add_library(${name} STATIC ${sources})
  target_include_directories(${name} PUBLIC "${CMAKE_SOURCE_DIR}")
  set_target_properties(${name} PROPERTIES UNITY_BUILD_MODE GROUP)
  foreach(source ${sources})
    if(NOT source IN_LIST ARG_SEPARATE)
      get_filename_component(folder "${name}/${source}" DIRECTORY)
      string(MAKE_C_IDENTIFIER "${folder}" group)
      set_source_files_properties(${source} PROPERTIES UNITY_GROUP ${group})
    endif()
  endforeach()
endfunction()
