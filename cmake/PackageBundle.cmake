# cpack runs this file when it has collected and stripped the files of a package. It adds the libraries.
set(scripts "${CMAKE_CURRENT_LIST_DIR}/../deploy/package")
file(GLOB binary "${CPACK_TEMPORARY_DIRECTORY}/*/usr/bin/sluice")
string(REGEX REPLACE "/usr/bin/sluice$" "" root "${binary}")
execute_process(COMMAND_ERROR_IS_FATAL ANY COMMAND "${scripts}/bundle" "${root}" "${CPACK_SLUICE_SYSROOT}")
if(CPACK_GENERATOR STREQUAL "DEB")
  # The archive has the same files, in other places than cpack's own archives would have them.
  execute_process(COMMAND_ERROR_IS_FATAL ANY
    COMMAND "${scripts}/make_archive" "${root}" "${CPACK_PACKAGE_DIRECTORY}/${CPACK_SLUICE_FILE_NAME}.tar.gz")
endif()
