# sluice-csi, the CSI node plugin for Kubernetes. No other program links gRPC.
pkg_check_modules(GRPC REQUIRED IMPORTED_TARGET grpc++)
find_program(GRPC_CPP_PLUGIN grpc_cpp_plugin REQUIRED NO_CMAKE_FIND_ROOT_PATH)  # runs on the build machine

set(generated "${CMAKE_BINARY_DIR}/generated")
foreach(name csi registration)
  list(APPEND protos "${CMAKE_CURRENT_SOURCE_DIR}/proto/${name}.proto")
  foreach(suffix pb.h pb.cc grpc.pb.h grpc.pb.cc)
    list(APPEND stubs "${generated}/csi/proto/${name}.${suffix}")
  endforeach()
endforeach()
add_custom_command(OUTPUT ${stubs} DEPENDS ${protos} VERBATIM
  COMMAND protobuf::protoc -I "${CMAKE_SOURCE_DIR}" "--cpp_out=${generated}" "--grpc_out=${generated}"
          "--plugin=protoc-gen-grpc=${GRPC_CPP_PLUGIN}" ${protos})
add_library(sluice_csi_proto STATIC ${stubs})
set_target_properties(sluice_csi_proto PROPERTIES UNITY_BUILD OFF)  # the generated files share local names
target_include_directories(sluice_csi_proto SYSTEM PUBLIC "${generated}")
target_link_libraries(sluice_csi_proto PUBLIC PkgConfig::GRPC protobuf::libprotobuf)
target_compile_options(sluice_csi_proto PRIVATE -w -O0)

add_executable(sluice-csi claim.cc claim_driver.cc container.cc dead_mounts.cc driver.cc kubernetes_api.cc main.cc mounter.cc
               provisioner.cc services.cc volume.cc volumes.cc)
set_source_files_properties(main.cc services.cc PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
target_compile_definitions(sluice-csi PRIVATE SLUICE_VERSION="${PROJECT_VERSION}")
target_link_libraries(sluice-csi PRIVATE sluice_base sluice_net sluice_csi_proto Boost::json)
target_compile_options(sluice-csi PRIVATE -Wno-cpp)  # Debian's Abseil includes <ciso646>
target_link_options(sluice-csi PRIVATE ${SLUICE_OWN_RUNTIME})
set_target_properties(sluice-csi PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}")
