# Install rules and the Debian package. After a build, `cpack --preset release` writes build/release/package/sluice_*.deb.
# The manual page and the completion are generated at install time, so an ordinary build does no extra work.
install(TARGETS sluice DESTINATION bin)
install(FILES deploy/sluice.yml deploy/monitoring/alerts.yml deploy/monitoring/dashboard.json
  docs/reference/openapi.yaml DESTINATION share/sluice)
install(FILES LICENSE DESTINATION share/doc/sluice RENAME copyright)
install(CODE "
  execute_process(COMMAND_ERROR_IS_FATAL ANY
    COMMAND \"${CMAKE_SOURCE_DIR}/deploy/package/generate_help\" \"$<TARGET_FILE:sluice>\" \"${CMAKE_BINARY_DIR}/help\")")
install(FILES "${CMAKE_BINARY_DIR}/help/sluice.1.gz" DESTINATION share/man/man1)
install(FILES "${CMAKE_BINARY_DIR}/help/sluice.bash" DESTINATION share/bash-completion/completions RENAME sluice)
# These files name or have absolute paths, so `cmake --install` omits them.
install(FILES deploy/systemd/sluice.service DESTINATION /lib/systemd/system COMPONENT system EXCLUDE_FROM_ALL)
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
include(CPack)
