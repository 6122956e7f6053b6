sluice_test(test_cluster
            SOURCES cluster_record_test.cc membership_store_test.cc document_leaser_test.cc catch_up_plan_test.cc signed_store_test.cc
            LIBS sluice_cluster sluice_test_support)
# Conformance tests and store-specific tests of the lease stores. Tests of lease expiry take seconds.
sluice_test(test_lease_stores SOURCES lease_conformance.cc consul_test.cc etcd_cluster_test.cc etcd_conformance.cc etcd_process.cc
            kubernetes_test.cc real_stores.cc relay.cc s3_test.cc LIBS sluice_cluster sluice_test_support Boost::json)
# Whole elections in simulated time. SLUICE_SEEDS=N sets the number of seeds for the randomised tests.
sluice_test(test_election SOURCES election_test.cc simulation.cc world.cc world_role.cc world_store.cc
            LIBS sluice_cluster TIMEOUT 300
            FULL "Election.PrimaryThatNoMemberCanReach*:Healing.StoreOutageStopsNoWrites:Healing.GrowsAndShrinks*:ElectionAtRandom.*")
# Optimised, because the simulations take a minute otherwise.
target_compile_options(test_election PRIVATE $<$<CONFIG:Release>:-O1>)
set_target_properties(test_election PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)
