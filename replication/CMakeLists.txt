# The replication stream: frames, the primary's publisher, the replica's subscriber. Protobuf and Asio stay inside.
sluice_library(sluice_replication)
target_link_libraries(sluice_replication PUBLIC sluice_base sluice_net sluice_storage
                      PRIVATE sluice_proto PkgConfig::LZ4 PkgConfig::ISAL)
