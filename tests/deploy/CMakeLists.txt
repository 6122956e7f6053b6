# The package, the images and the guides that deploy them, on real systemd, Podman and Kubernetes.
# The first two tests build what the others use.
set(env "SLUICE_BUILD_DIRECTORY=${CMAKE_BINARY_DIR}" "PYTHONPATH=${CMAKE_CURRENT_SOURCE_DIR}:${CMAKE_SOURCE_DIR}/tests/support")
set(run "${CMAKE_CURRENT_SOURCE_DIR}/sandbox" ${SLUICE_PYTHON})

sluice_command_test(deploy.build_package FULL CPU_BOUND COMMAND ${CMAKE_CPACK_COMMAND} --config "${CMAKE_BINARY_DIR}/CPackConfig.cmake")
sluice_command_test(deploy.build_images FULL CPU_BOUND TIMEOUT 900 ENV ${env} COMMAND ${run} -m build_images)
set_tests_properties(deploy.build_package PROPERTIES FIXTURES_SETUP package)
set_tests_properties(deploy.build_images PROPERTIES FIXTURES_REQUIRED package FIXTURES_SETUP images)

foreach(suite package image compose systemd production readme kubernetes)
  sluice_command_test(deploy.${suite} FULL CPU_BOUND TIMEOUT 900 ENV ${env} COMMAND ${run} -m unittest ${suite}_test)
  set_tests_properties(deploy.${suite} PROPERTIES FIXTURES_REQUIRED images)
endforeach()
set_tests_properties(deploy.kubernetes PROPERTIES RUN_SERIAL TRUE TIMEOUT 2700)
foreach(suite csi chart)
  sluice_command_test(deploy.${suite} FULL CPU_BOUND ENV ${env} COMMAND ${run} -m unittest ${suite}_test)
endforeach()
