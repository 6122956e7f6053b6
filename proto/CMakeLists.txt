# Replication messages, and records in a backup. This library depends on no other folder.
# The generated headers are included like "proto/stream.pb.h".
set(generated "${CMAKE_BINARY_DIR}/generated")
file(MAKE_DIRECTORY "${generated}/proto")
add_library(sluice_proto STATIC)
protobuf_generate(TARGET sluice_proto LANGUAGE cpp
                  PROTOS "${CMAKE_CURRENT_SOURCE_DIR}/stream.proto" "${CMAKE_CURRENT_SOURCE_DIR}/history.proto" "${CMAKE_CURRENT_SOURCE_DIR}/claim.proto"
                  PROTOC_OUT_DIR "${generated}/proto")
target_include_directories(sluice_proto SYSTEM PUBLIC "${generated}" PRIVATE "${generated}/proto")
target_link_libraries(sluice_proto PUBLIC protobuf::libprotobuf-lite)
target_compile_options(sluice_proto PRIVATE -w)
