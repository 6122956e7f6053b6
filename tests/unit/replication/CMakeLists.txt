sluice_test(test_replication
  SOURCES dialer_test.cc encoding_choice_test.cc fake_replica.cc frames_test.cc hostile_primary_test.cc hostile_replica_test.cc log_reader_test.cc
          raw_peer.cc stalled_peer_test.cc stream_damage_test.cc stream_faults_test.cc stream_resync_test.cc stream_stop_test.cc stream_test.cc
          stream_truth_test.cc replica_rights_test.cc watermark_test.cc
          stream_speed_test.cc test_primary.cc test_proxy.cc
  LIBS sluice_replication FULL "StreamSpeed.*")
sluice_test(test_epochs SOURCES epoch_test.cc fake_replica.cc test_primary.cc test_proxy.cc LIBS sluice_replication)
sluice_test(quorum_test SOURCES output_gate_test.cc quorum_test.cc LIBS sluice_replication)
sluice_test(token_test SOURCES token_test.cc LIBS sluice_replication sluice_test_support)
