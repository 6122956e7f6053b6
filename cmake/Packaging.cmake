# Install rules and the Debian package. After a build, `cpack --preset release` writes build/release/package/sluice_*.deb.
# The manual page and the completion are generated at install time, so an ordinary build does no extra work.
install(TARGETS sluice DESTINATION bin)
install(FILES deploy/sluice.yml deploy/examples/guestbook.py deploy/monitoring/alerts.yml deploy/monitoring/dashboard.json
  docs/reference/openapi.yaml DESTINATION share/sluice)
# These libraries are compiled into the programs, and their licences require a notice. Packages are built on Debian, which has the files.
file(READ LICENSE copyright)
file(GLOB notices /usr/share/doc/libcli11-dev/copyright /usr/share/doc/libxxhash-dev/copyright)
foreach(path IN LISTS notices)
  file(READ "${path}" notice)
  string(APPEND copyright "\n\nSluice includes the following library.\n\n${notice}")
endforeach()
file(WRITE "${CMAKE_BINARY_DIR}/copyright" "${copyright}")
install(FILES "${CMAKE_BINARY_DIR}/copyright" DESTINATION share/doc/sluice)
install(CODE "
  execute_process(COMMAND_ERROR_IS_FATAL ANY
    COMMAND \"${CMAKE_SOURCE_DIR}/deploy/package/generate_help\" \"$<TARGET_FILE:sluice>\" \"${CMAKE_BINARY_DIR}/help\")")
install(FILES "${CMAKE_BINARY_DIR}/help/sluice.1.gz" DESTINATION share/man/man1)
install(FILES "${CMAKE_BINARY_DIR}/help/sluice.bash" DESTINATION share/bash-completion/completions RENAME sluice)
# These files name or have absolute paths, so `cmake --install` omits them.
install(FILES deploy/systemd/sluice.service deploy/systemd/sluice@.service deploy/systemd/sluice-volumes.service
        DESTINATION /lib/systemd/system COMPONENT system EXCLUDE_FROM_ALL)
install(FILES deploy/sluice.yml DESTINATION /etc/sluice COMPONENT system EXCLUDE_FROM_ALL)

set(CPACK_GENERATOR DEB)
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_COMPONENTS_GROUPING ALL_COMPONENTS_IN_ONE)
set(CPACK_PACKAGE_DIRECTORY "${CMAKE_BINARY_DIR}/package")
set(CPACK_PACKAGE_CONTACT "The Sluice maintainers")
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "replicated file system for SQLite")
set(CPACK_DEBIAN_PACKAGE_DESCRIPTION
  "Sluice is a FUSE file system that streams the transactions of SQLite\ndatabases to replicas and to a backup.")
set(CPACK_STRIP_FILES ON)
set(CPACK_INSTALL_DEFAULT_DIRECTORY_PERMISSIONS OWNER_READ OWNER_WRITE OWNER_EXECUTE GROUP_READ GROUP_EXECUTE WORLD_READ WORLD_EXECUTE)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SECTION database)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_PACKAGE_RECOMMENDS "ca-certificates, fuse3")
set(CPACK_DEBIAN_PACKAGE_SUGGESTS sqlite3)
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)
foreach(name conffiles postinst prerm postrm)
  list(APPEND CPACK_DEBIAN_PACKAGE_CONTROL_EXTRA "${CMAKE_SOURCE_DIR}/deploy/package/${name}")
endforeach()
if(SLUICE_CSI)
  # The plugin is a second package, so that only its image depends on gRPC. Each group of components is one package.
  install(TARGETS sluice-csi DESTINATION bin COMPONENT csi)
  install(FILES "${CMAKE_BINARY_DIR}/copyright" DESTINATION share/doc/sluice-csi COMPONENT csi)
  set(CPACK_COMPONENTS_GROUPING ONE_PER_GROUP)
  set(CPACK_COMPONENT_UNSPECIFIED_GROUP node)
  set(CPACK_COMPONENT_SYSTEM_GROUP node)
  set(CPACK_DEBIAN_NODE_PACKAGE_NAME sluice)
  set(CPACK_DEBIAN_NODE_DESCRIPTION "${CPACK_DEBIAN_PACKAGE_DESCRIPTION}")
  set(CPACK_DEBIAN_CSI_DESCRIPTION "This CSI node plugin mounts Sluice for unprivileged Kubernetes pods.")
  foreach(field CONTROL_EXTRA RECOMMENDS SUGGESTS)
    set(CPACK_DEBIAN_NODE_PACKAGE_${field} "${CPACK_DEBIAN_PACKAGE_${field}}")
    unset(CPACK_DEBIAN_PACKAGE_${field})
  endforeach()
endif()
include(CPack)
