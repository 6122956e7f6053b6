# What the cross build tests besides its unit tests. deploy/arm64/emulate must be active.

add_library(execveat MODULE execveat.cc)
# qemu-user does not pass on the ioctl for FUSE passthrough.
sluice_command_test(cluster.released_formats_test CPU_BOUND COMMAND ${SLUICE_PYTHON} -m unittest released_formats_test
  ENV SLUICE_BINARY=$<TARGET_FILE:sluice> SLUICE_TEST_IO=plain SLUICE_TEST_PATIENCE=4 QEMU_SET_ENV=LD_PRELOAD=$<TARGET_FILE:execveat>
      "PYTHONPATH=${CMAKE_SOURCE_DIR}/tests/integration/cluster")

# A release also needs the native build.
sluice_command_test(deploy.release CPU_BOUND TIMEOUT 2400
  ENV "SLUICE_BUILD_DIRECTORY=${CMAKE_SOURCE_DIR}/build/release" "PYTHONPATH=${CMAKE_SOURCE_DIR}/tests/deploy:${CMAKE_SOURCE_DIR}/tests/support"
  COMMAND "${CMAKE_SOURCE_DIR}/tests/deploy/sandbox" ${SLUICE_PYTHON} -m unittest release_test)
