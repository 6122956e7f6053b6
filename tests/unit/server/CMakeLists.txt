sluice_test(server_test
  SOURCES api_test.cc grant_test.cc config_test.cc config_values_test.cc api_client_test.cc status_test.cc overview_test.cc
          app_runner_test.cc backup_results_test.cc write_guard_test.cc connection_watch_test.cc shared_lease_state_test.cc
          volume_life_cycle_test.cc alerts_test.cc start_plan_test.cc
  LIBS sluice_volumes sluice_test_support Boost::json)
target_compile_definitions(server_test PRIVATE SLUICE_EXAMPLE_CONFIG="${CMAKE_SOURCE_DIR}/deploy/sluice.yml")
sluice_test(election_rpc_test SOURCES election_rpc_test.cc ../replication/test_primary.cc LIBS sluice_server apply_test_support)
