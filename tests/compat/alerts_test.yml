# For `promtool test rules`: every alert fires for its fault. monitoring_test.py checks that none fires on a healthy cluster.
rule_files: [../../deploy/monitoring/alerts.yml]
tests:
  - input_series:
      - {series: 'up{job="sluice", instance="a"}', values: 0+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceNodeDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_is_primary{job="sluice", instance="a"}', values: 0+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceNoPrimary", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_is_primary{job="sluice", instance="a"}', values: 2+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceSeveralPrimaries", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_ready{job="sluice", instance="a"}', values: 0+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceNotReady", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_primary_refused{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluicePrimaryRefused", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_lag_seconds{job="sluice", instance="a"}', values: 11+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceReplicaLag", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_members_in_sync{job="sluice", instance="a"}', values: 2+0x30}
      - {series: 'sluice_members{job="sluice", instance="a"}', values: 3+0x30}
      - {series: 'sluice_is_primary{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceMemberOutOfSync", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_lease_store_ok{job="sluice", instance="a"}', values: 0+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceLeaseStoreUnavailable", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_leases_lost_total{job="sluice", instance="a"}', values: 0+1x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceLeaseLost", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_refused_commits_total{job="sluice", instance="a"}', values: 0+1x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceCommitsRefused", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_db_stopped{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceDatabaseStopped", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_db_not_replicated{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceDatabaseNotReplicated", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_db_waiting{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceDiskFull", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_scrub_bad_pages{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceDamagedPages", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_diverged{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceDivergedTransactions", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_backup_lag_seconds{job="sluice", instance="a"}', values: 301+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceBackupFailing", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_backup_verified_timestamp_seconds{job="sluice", instance="a"}', values: -200000+0x1700}
      - {series: 'sluice_db_count{job="sluice", instance="a"}', values: 1+0x1700}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceBackupNotVerified", alertstate="firing"})', eval_time: 27h, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_certificate_expiry_timestamp_seconds{job="sluice", instance="a"}', values: 86400+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceCertificateExpiring", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_proxy_requests_total{job="sluice", instance="a", outcome="failed"}', values: 0+1x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceProxyErrors", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
  - input_series:
      - {series: 'sluice_application_failing{job="sluice", instance="a"}', values: 1+0x30}
    interval: 1m
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="SluiceApplicationFailing", alertstate="firing"})', eval_time: 20m, exp_samples: [{value: 1}]}
