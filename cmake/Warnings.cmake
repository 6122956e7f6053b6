# Compiler warnings for every target.
add_compile_options(-Wall -Wextra -Wpedantic -Wshadow -Wconversion -Wnon-virtual-dtor -Woverloaded-virtual)
# A dropped Result fails every build (base/errors.h).
add_compile_options($<$<COMPILE_LANGUAGE:CXX>:-Werror=unused-result>)
if(CMAKE_CXX_COMPILER_ID STREQUAL "Clang")
  add_compile_options(-Wthread-safety)
elseif(CMAKE_UNITY_BUILD)
  # g++ treats the source files of a unity build as headers.
  add_compile_options($<$<COMPILE_LANGUAGE:CXX>:-Wno-subobject-linkage>)
endif()
# g++ inlines the operator delete of Asio's coroutine frames but not their operator new, and then takes them for a mismatch.
add_compile_options($<$<COMPILE_LANG_AND_ID:CXX,GNU>:-Wno-mismatched-new-delete>)
if(SLUICE_WERROR)
  add_compile_options(-Werror)
endif()
