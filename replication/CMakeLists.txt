# The replication stream: wire format, sender and receiver. No header exposes Protobuf; net/ provides the sockets.
sluice_library(sluice_replication)
target_link_libraries(sluice_replication PUBLIC sluice_base sluice_net sluice_storage
                      PRIVATE sluice_proto PkgConfig::LZ4 PkgConfig::ISAL)
