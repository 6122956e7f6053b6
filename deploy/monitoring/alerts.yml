# Prometheus alert rules (docs/guides/monitoring.md). Scrape each cluster as one job whose name contains "sluice".
groups:
  - name: sluice
    rules:
      - alert: SluiceNodeDown
        expr: up{job=~".*sluice.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Start the node, or check the network and the token."
      - alert: SluiceNoPrimary
        expr: max by (job) (sluice_is_primary) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no primary, so writes fail"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluiceSeveralPrimaries
        expr: sum by (job) (sluice_is_primary) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has several primaries"
          description: "With a static lease, stop all but one. Give each cluster its own job."
      - alert: SluiceNotReady
        expr: sluice_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is disconnected or catching up"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluicePrimaryRefused
        expr: sluice_primary_refused == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses a primary that lacks its transactions"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluiceReplicaLag
        expr: sluice_lag_seconds > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than 10 s behind"
          description: "Check its disk, its network and its log."
      - alert: SluiceMemberOutOfSync
        expr: sluice_members_in_sync < sluice_members and sluice_is_primary == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member of {{ $labels.job }} is missing or behind"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluiceLeaseStoreUnavailable
        expr: sluice_lease_store_ok == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the lease store"
          description: "Run sluice doctor with the settings of this node."
      - alert: SluiceLeaseLost
        expr: increase(sluice_leases_lost_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stopped writes because it has lost its lease"
          description: "Check the lease store and the network."
      - alert: SluiceCommitsRefused
        expr: increase(sluice_refused_commits_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Commits on {{ $labels.instance }} reach no quorum"
          description: "Start the missing members."
      - alert: SluiceDatabaseStopped
        expr: sluice_db_stopped == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.db }} on {{ $labels.instance }} is stopped"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluiceDatabaseNotReplicated
        expr: sluice_db_not_replicated == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.db }} on {{ $labels.instance }} is not replicated"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluiceDiskFull
        expr: max by (job, instance) (sluice_db_waiting) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} waits for disk space"
          description: "Free space or enlarge the disk."
      - alert: SluiceDamagedPages
        expr: sluice_scrub_bad_pages > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.db }} on {{ $labels.instance }} has damaged pages"
          description: "Run sluice db check on this node, with --repair on a replica."
      - alert: SluiceDivergedTransactions
        expr: sluice_diverged > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has transactions that the cluster lacks"
          description: "Run sluice repair diverged list on this node."
      - alert: SluiceBackupFailing
        expr: sluice_backup_failing > 0 or sluice_backup_lag_seconds > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backup to {{ $labels.url }} fails or is behind"
          description: "Run sluice status for the cause and the remedy."
      - alert: SluiceBackupNotVerified
        expr: time() - sluice_backup_verified_timestamp_seconds > 2 * 86400 and on (job, instance) sluice_db_count > 0
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "The backup to {{ $labels.url }} has had no trial restore for two days"
          description: "Run sluice backup verify."
      - alert: SluiceCertificateExpiring
        expr: sluice_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days"
          description: "Replace its files; the node reloads them."
      - alert: SluiceProxyErrors
        expr: rate(sluice_proxy_requests_total{outcome="failed"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The proxy of {{ $labels.instance }} returns errors"
          description: "Read the log of this node."
      - alert: SluiceApplicationFailing
        expr: sluice_application_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The application on {{ $labels.instance }} stays down"
          description: "Run sluice status, which shows its exit status and its last output."
