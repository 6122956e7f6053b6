# Continuous backup to object stores, its compaction and retention, and restore.
sluice_library(sluice_backup OPTIMIZE_LESS)
target_link_libraries(sluice_backup PUBLIC sluice_base sluice_net sluice_storage PRIVATE sluice_proto OpenSSL::Crypto)
