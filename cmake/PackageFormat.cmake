# cpack reads this file before it builds each format.
if(CPACK_GENERATOR STREQUAL "RPM")
  # The CSI plugin runs only in its image.
  set(CPACK_COMPONENTS_ALL Unspecified system)
  set(CPACK_COMPONENTS_GROUPING ALL_COMPONENTS_IN_ONE)
endif()
if(CPACK_SLUICE_BUNDLE_LIBRARIES)
  set(CPACK_PRE_BUILD_SCRIPTS "${CMAKE_CURRENT_LIST_DIR}/PackageBundle.cmake")
  set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS OFF)
  set(CPACK_RPM_PACKAGE_AUTOREQPROV no)
endif()
