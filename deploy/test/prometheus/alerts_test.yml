# Situations, and the alerts that they raise: run by check.sh. Each series has a value a minute.
rule_files: [../../prometheus/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster wakes nobody
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '1x500'}
      - {series: 'everpage_attached{job="everpage", instance="node2"}', values: '1x500'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '1x500'}
      - {series: 'everpage_following{job="everpage", instance="node2"}', values: '1x500'}
      - {series: 'everpage_leader{job="everpage", instance="node1"}', values: '1x500'}
      - {series: 'everpage_leader{job="everpage", instance="node2"}', values: '0x500'}
      - {series: 'everpage_cluster_followed{job="everpage", instance="node1"}', values: '1x500'}
      - {series: 'everpage_primary_lsn_bytes{job="everpage", instance="node1"}', values: '0+16e6x500'}
      - {series: 'everpage_readable_lsn_bytes{job="everpage", instance="node1"}', values: '0+16e6x500'}
      - {series: 'everpage_slots_lost{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_slot_retained_bytes{job="everpage", instance="node1", slot="everpage_main_node1"}', values: '1e9x500'}
      - {series: 'everpage_slot_safe_bytes{job="everpage", instance="node1", slot="everpage_main_node1"}', values: '9e9x500'}
      - {series: 'everpage_archive_lag_bytes{job="everpage", instance="node1"}', values: '1e6x500'}
      - {series: 'everpage_archive_lag_seconds{job="everpage", instance="node1"}', values: '3x500'}
      - {series: 'everpage_backup_lag_bytes{job="everpage", instance="node1"}', values: '1e9x500'}
      - {series: 'everpage_backup_lag_seconds{job="everpage", instance="node1"}', values: '2000x500'}
      - {series: 'everpage_missing_replicas{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_nodes_away{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_damaged_pages{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_corrupt_shards{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_repaired_reads_total{job="everpage", instance="node1"}', values: '7x500'}
      - {series: 'everpage_write_failed{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_disk_free_bytes{job="everpage", instance="node1"}', values: '100e9x500'}
      - {series: 'everpage_disk_used_bytes{job="everpage", instance="node1"}', values: '9e9x500'}
      - {series: 'everpage_disk_budget_bytes{job="everpage", instance="node1"}', values: '10e9x500'}
      - {series: 'everpage_unredone_records_total{job="everpage", instance="node1"}', values: '0x500'}
      - {series: 'everpage_verified_timestamp_seconds{job="everpage", instance="node1"}', values: '0x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 400m
        exp_samples: []
  - name: nodes without a primary to follow, and without an object store, are well
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '0x40'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '0x40'}
      - {series: 'everpage_leader{job="everpage", instance="node1"}', values: '1x40'}
      - {series: 'everpage_nodes_away{job="everpage", instance="node1"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
  - name: an object store without a primary to follow needs no archive
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '0x40'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '0x40'}
      - {series: 'everpage_backup_lag_bytes{job="everpage", instance="node1"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
  - name: no node follows
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageNotFollowing"}', value: 1}
  - name: one node of two follows
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '0x20'}
      - {series: 'everpage_attached{job="everpage", instance="node2"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node2"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: reads are 3 GB behind
    interval: 1m
    input_series:
      - {series: 'everpage_primary_lsn_bytes{job="everpage", instance="node1"}', values: '9e9x30'}
      - {series: 'everpage_readable_lsn_bytes{job="everpage", instance="node1"}', values: '6e9x30'}
      - {series: 'everpage_duty_fault{job="everpage", instance="node1", duty="backlog"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EverpageBacklog"}', value: 1}
          - {labels: '{alertname="EverpageFarBehind"}', value: 1}
  - name: a slot is lost
    interval: 1m
    input_series:
      - {series: 'everpage_slots_lost{job="everpage", instance="node1"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageSlotLost"}', value: 1}
  - name: a slot has a tenth of its limit left
    interval: 1m
    input_series:
      - {series: 'everpage_slot_retained_bytes{job="everpage", instance="node1", slot="everpage_main_node1"}', values: '9e9x20'}
      - {series: 'everpage_slot_safe_bytes{job="everpage", instance="node1", slot="everpage_main_node1"}', values: '1e9x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageSlotNearlyLost"}', value: 1}
  - name: a slot without a limit keeps 30 GB
    interval: 1m
    input_series:
      - {series: 'everpage_slot_retained_bytes{job="everpage", instance="node1", slot="everpage_main_node1"}', values: '30e9x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EverpageSlotKeepsWAL"}', value: 1}
  - name: the archive is ten minutes behind
    interval: 1m
    input_series:
      - {series: 'everpage_archive_lag_seconds{job="everpage", instance="node1"}', values: '600x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageArchiveBehind"}', value: 1}
  - name: no node archives
    interval: 1m
    input_series:
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_backup_lag_bytes{job="everpage", instance="node1"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="EverpageNotArchiving"}', value: 1}
  - name: the backup is two hours behind
    interval: 1m
    input_series:
      - {series: 'everpage_backup_lag_seconds{job="everpage", instance="node1"}', values: '7200x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EverpageBackupBehind"}', value: 1}
  - name: nobody leads
    interval: 1m
    input_series:
      - {series: 'everpage_leader{job="everpage", instance="node1"}', values: '0x20'}
      - {series: 'everpage_leader{job="everpage", instance="node2"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageNoLeader"}', value: 1}
  - name: a node is away, and its replicas are missing
    interval: 1m
    input_series:
      - {series: 'everpage_nodes_away{job="everpage", instance="node1"}', values: '1x30'}
      - {series: 'everpage_missing_replicas{job="everpage", instance="node1"}', values: '64x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EverpageNodeAway"}', value: 1}
          - {labels: '{alertname="EverpageReplicasMissing"}', value: 1}
  - name: pages can't be read
    interval: 1m
    input_series:
      - {series: 'everpage_damaged_pages{job="everpage", instance="node1"}', values: '3x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageDamagedPages"}', value: 1}
  - name: a shard is corrupt
    interval: 1m
    input_series:
      - {series: 'everpage_corrupt_shards{job="everpage", instance="node1"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="EverpageCorruption"}', value: 1}
  - name: a read met something corrupt
    interval: 1m
    input_series:
      - {series: 'everpage_corrupt_shards{job="everpage", instance="node1"}', values: '0x20'}
      - {series: 'everpage_repaired_reads_total{job="everpage", instance="node1"}', values: '0x4 1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageCorruption"}', value: 1}
  - name: nothing was verified for 40 days
    interval: 1m
    input_series:
      - {series: 'everpage_verified_timestamp_seconds{job="everpage", instance="node1"}', values: '-3.5e6x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageNotVerified"}', value: 1}
  - name: a proof failed
    interval: 1m
    input_series:
      - {series: 'everpage_proof_failed{job="everpage", instance="node1"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageProofFailed"}', value: 1}
  - name: history was proved long ago
    interval: 1h
    input_series:
      - {series: 'everpage_proof_timestamp_seconds{job="everpage", instance="node1"}', values: '1x300'}
      - {series: 'everpage_proof_failed{job="everpage", instance="node1"}', values: '0x300'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 191h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 200h
        exp_samples:
          - {labels: '{alertname="EverpageProofStale"}', value: 1}
  - name: a certificate expires in a day
    interval: 1m
    input_series:
      - {series: 'everpage_certificate_expires_timestamp_seconds{job="everpage", instance="node1"}', values: '86400x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageCertificateExpires"}', value: 1}
  - name: a node can't write
    interval: 1m
    input_series:
      - {series: 'everpage_write_failed{job="everpage", instance="node1"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageWriteFailed"}', value: 1}
  - name: the disk is full in ten hours
    interval: 1m
    input_series:
      - {series: 'everpage_disk_free_bytes{job="everpage", instance="node1"}', values: '100e9-100e6x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 400m
        exp_samples:
          - {labels: '{alertname="EverpageDiskFull"}', value: 1}
  - name: a node takes more than its budget
    interval: 1m
    input_series:
      - {series: 'everpage_disk_used_bytes{job="everpage", instance="node1"}', values: '11e9x30'}
      - {series: 'everpage_disk_budget_bytes{job="everpage", instance="node1"}', values: '10e9x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EverpageOverBudget"}', value: 1}
  - name: a record is not known
    interval: 1m
    input_series:
      - {series: 'everpage_cluster_followed{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_unredone_records_total{job="everpage", instance="node1"}', values: '0x2 5x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageNeedsUpgrade"}', value: 1}
  - name: the cluster's log is not known
    interval: 1m
    input_series:
      - {series: 'everpage_cluster_followed{job="everpage", instance="node1"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageNeedsUpgrade"}', value: 1}
  - name: the object store takes nothing, on a primary without commits
    interval: 1m
    input_series:
      - {series: 'everpage_backup_stalled_seconds{job="everpage", instance="node1", stage="wal"}', values: '0+60x30'}
      - {series: 'everpage_backup_stalled_seconds{job="everpage", instance="node1", stage="pages"}', values: '0+60x30'}
      - {series: 'everpage_object_store_problems{job="everpage", instance="node1"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="EverpageArchiveStalled"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="EverpageArchiveStalled"}', value: 1}
          - {labels: '{alertname="EverpageUploadStalled"}', value: 1}
          - {labels: '{alertname="EverpageObjectStoreUnfit"}', value: 1}
  - name: a password was found in the object store, and an upload fails briefly
    interval: 1m
    input_series:
      - {series: 'everpage_password_exposed{job="everpage", instance="node1"}', values: '1x10'}
      - {series: 'everpage_backup_stalled_seconds{job="everpage", instance="node1", stage="wal"}', values: '0 0 20 70 0x6'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="EverpagePasswordExposed"}', value: 1}
  - name: two healthy sources whose LSNs are far apart
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '1x30'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '1x30'}
      - {series: 'everpage_primary_lsn_bytes{job="everpage", instance="node1"}', values: '9e9x30'}
      - {series: 'everpage_readable_lsn_bytes{job="everpage", instance="node1"}', values: '9e9x30'}
      - {series: 'everpage_attached{job="everpage", instance="node1", source="billing"}', values: '1x30'}
      - {series: 'everpage_following{job="everpage", instance="node1", source="billing"}', values: '1x30'}
      - {series: 'everpage_primary_lsn_bytes{job="everpage", instance="node1", source="billing"}', values: '1e6x30'}
      - {series: 'everpage_readable_lsn_bytes{job="everpage", instance="node1", source="billing"}', values: '1e6x30'}
      - {series: 'everpage_source_running{job="everpage", instance="node1", source="billing"}', values: '1x30'}
      - {series: 'everpage_source_hosts_up{job="everpage", instance="node1", source="billing"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
  - name: the primary of a named source is dead
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_attached{job="everpage", instance="node1", source="billing"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node1", source="billing"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageNotFollowing", source="billing"}', value: 1}
    alert_rule_test:
      - alertname: EverpageNotFollowing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: everpage, severity: page, source: billing}
            exp_annotations:
              summary: 'Source billing: no node receives WAL from the primary'
              description: New commits are not being recorded. `everpage status` shows the cause. The primary retains the WAL until the slot is invalidated.
  - name: the primary of the default source is dead
    interval: 1m
    input_series:
      - {series: 'everpage_attached{job="everpage", instance="node1"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '0x20'}
      - {series: 'everpage_attached{job="everpage", instance="node1", source="billing"}', values: '1x20'}
      - {series: 'everpage_following{job="everpage", instance="node1", source="billing"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageNotFollowing"}', value: 1}
    alert_rule_test:
      - alertname: EverpageNotFollowing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: everpage, severity: page}
            exp_annotations:
              summary: 'Source default: no node receives WAL from the primary'
              description: New commits are not being recorded. `everpage status` shows the cause. The primary retains the WAL until the slot is invalidated.
  - name: the source with the lower LSNs is behind, is not archived, and was proved long ago
    interval: 1m
    input_series:
      - {series: 'everpage_primary_lsn_bytes{job="everpage", instance="node1"}', values: '90e9x30'}
      - {series: 'everpage_readable_lsn_bytes{job="everpage", instance="node1"}', values: '90e9x30'}
      - {series: 'everpage_following{job="everpage", instance="node1"}', values: '1x30'}
      - {series: 'everpage_backup_lag_bytes{job="everpage", instance="node1"}', values: '0x30'}
      - {series: 'everpage_archive_lag_bytes{job="everpage", instance="node1"}', values: '0x30'}
      - {series: 'everpage_proof_timestamp_seconds{job="everpage", instance="node1"}', values: '0x30'}
      - {series: 'everpage_primary_lsn_bytes{job="everpage", instance="node1", source="billing"}', values: '9e9x30'}
      - {series: 'everpage_readable_lsn_bytes{job="everpage", instance="node1", source="billing"}', values: '6e9x30'}
      - {series: 'everpage_following{job="everpage", instance="node1", source="billing"}', values: '1x30'}
      - {series: 'everpage_backup_lag_bytes{job="everpage", instance="node1", source="billing"}', values: '0x30'}
      - {series: 'everpage_proof_timestamp_seconds{job="everpage", instance="node1", source="billing"}', values: '-1e6x30'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EverpageFarBehind", source="billing"}', value: 1}
          - {labels: '{alertname="EverpageNotArchiving", source="billing"}', value: 1}
          - {labels: '{alertname="EverpageProofStale", source="billing"}', value: 1}
  - name: one source has stopped on a node, and all nodes of another are down
    interval: 1m
    input_series:
      - {series: 'everpage_source_running{job="everpage", instance="node1", source="billing"}', values: '0x20'}
      - {series: 'everpage_source_running{job="everpage", instance="node2", source="billing"}', values: '1x20'}
      - {series: 'everpage_source_hosts_up{job="everpage", instance="node1", source="billing"}', values: '2x20'}
      - {series: 'everpage_source_hosts_up{job="everpage", instance="node1", source="crm"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="EverpageSourceStopped", source="billing"}', value: 1}
          - {labels: '{alertname="EverpageSourceDown", source="crm"}', value: 1}
  - name: duties fail
    interval: 1m
    input_series:
      - {series: 'everpage_duty_fault{job="everpage", instance="node1", duty="commits"}', values: '1x20'}
      - {series: 'everpage_duty_fault{job="everpage", instance="node1", duty="standby"}', values: '1x20'}
      - {series: 'everpage_duty_fault{job="everpage", instance="node1", duty="verify"}', values: '1x20'}
      - {series: 'everpage_duty_fault{job="everpage", instance="node1", duty="trim"}', values: '1x20'}
      - {series: 'everpage_duty_fault{job="everpage", instance="node1", duty="fill"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="EverpageCommitsWaiting"}', value: 1}
          - {labels: '{alertname="EverpageStandbyBehind"}', value: 1}
          - {labels: '{alertname="EverpageVerifyFailed"}', value: 1}
          - {labels: '{alertname="EverpageDutyFailing"}', value: 1}
  - name: a routine truncation, and an unusual drop
    interval: 1m
    input_series:
      - {series: 'everpage_destructive_transactions_total{job="everpage", instance="node1", kind="truncate"}', values: '0+1x20'}
      - {series: 'everpage_unusual_destructive_transactions_total{job="everpage", instance="node1", kind="truncate"}', values: '0x20'}
      - {series: 'everpage_destructive_transactions_total{job="everpage", instance="node1", kind="drop"}', values: '0x4 1x20'}
      - {series: 'everpage_unusual_destructive_transactions_total{job="everpage", instance="node1", kind="drop"}', values: '0x5 1x20'}
    promql_expr_test:
      - expr: count by (alertname, source, kind) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="EverpageDestructiveTransaction", kind="drop"}', value: 1}
  - name: a table is dropped, and a node restarts long after a truncation
    interval: 1m
    input_series:
      - {series: 'everpage_unusual_destructive_transactions_total{job="everpage", instance="node1", source="billing", kind="drop"}', values: '0x5 1x20'}
      - {series: 'everpage_unusual_destructive_transactions_total{job="everpage", instance="node2", source="billing", kind="drop"}', values: '3x5 4x20'}
      - {series: 'everpage_unusual_destructive_transactions_total{job="everpage", instance="node1", kind="truncate"}', values: '2x3 0x20'}
    promql_expr_test:
      - expr: count by (alertname, source, kind) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="EverpageDestructiveTransaction", source="billing", kind="drop"}', value: 1}
  - name: one primary is down, one has lost its spare, and one never had any
    interval: 1m
    input_series:
      - {series: 'everpage_primary_lock_held{job="everpage", instance="node1", source="a"}', values: '0x20'}
      - {series: 'everpage_primary_failover_refused{job="everpage", instance="node1", source="a"}', values: '1x20'}
      - {series: 'everpage_primary_lock_held{job="everpage", instance="node1", source="b"}', values: '1x20'}
      - {series: 'everpage_primary_spares{job="everpage", instance="node1", source="b"}', values: '1 0x19'}
      - {series: 'everpage_primary_spares{job="everpage", instance="node1", source="c"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="EverpagePrimaryDown", source="a"}', value: 1}
          - {labels: '{alertname="EverpageFailoverRefused", source="a"}', value: 1}
          - {labels: '{alertname="EverpageSpareLost", source="b"}', value: 1}
  - name: one primary fails and is moved back soon, one is only moved, and one has failed long ago
    interval: 1m
    input_series:
      - {series: 'everpage_primary_failover_time_seconds{job="everpage", instance="node1", source="a"}', values: '_x5 290x2 470x80'}
      - {series: 'everpage_primary_unplanned_failover_time_seconds{job="everpage", instance="node1", source="a"}', values: '_x5 290x2 stale'}
      - {series: 'everpage_primary_unplanned_failover_time_seconds{job="everpage", instance="node2", source="a"}', values: '_x5 290x2 stale'}
      - {series: 'everpage_primary_failover_time_seconds{job="everpage", instance="node1", source="b"}', values: '_x5 290x80'}
      - {series: 'everpage_primary_unplanned_failover_time_seconds{job="everpage", instance="node1", source="c"}', values: '-86400x80'}
    promql_expr_test:
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="EverpageUnplannedFailover", source="a"}', value: 1}
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="EverpageUnplannedFailover", source="a"}', value: 1}
      - expr: count by (alertname, source) (ALERTS{alertstate="firing"})
        eval_time: 66m
        exp_samples: []
  - name: one server hangs, one is slow, and one suspension is forgotten
    interval: 1m
    input_series:
      - {series: 'everpage_machine_silent_seconds{job="databases", instance="db1", part="server"}', values: '0+60x300'}
      - {series: 'everpage_machine_silent_seconds{job="databases", instance="db1", part="disk"}', values: '2x300'}
      - {series: 'everpage_machine_silent_seconds{job="databases", instance="db2", part="server"}', values: '20x300'}
      - {series: 'everpage_primary_failover_suspended{job="everpage", instance="node1", source="a"}', values: '1x300'}
      - {series: 'everpage_primary_failover_suspended{job="everpage", instance="node1", source="b"}', values: '0x180 1x120'}
    promql_expr_test:
      - expr: count by (alertname, instance, part) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="EverpagePrimaryStuck", instance="db1", part="server"}', value: 1}
      - expr: count by (alertname, source) (ALERTS{alertstate="firing", job="everpage"})
        eval_time: 250m
        exp_samples:
          - {labels: '{alertname="EverpageFailoverSuspended", source="a"}', value: 1}
  - name: one mount fails, one is silent, and one is healthy
    interval: 1m
    input_series:
      - {series: 'everpage_mount_failed{job="everpage", instance="node1", lease="1", holder="a", role="primary"}', values: '1x20'}
      - {series: 'everpage_mount_silent_seconds{job="everpage", instance="node1", lease="2", holder="b", role="copy"}', values: '0+60x20'}
      - {series: 'everpage_mount_silent_seconds{job="everpage", instance="node1", lease="3", holder="c", role="standby"}', values: '50x20'}
    promql_expr_test:
      - expr: count by (alertname, holder) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="EverpageMountAtRisk", holder="a"}', value: 1}
          - {labels: '{alertname="EverpageMountSilent", holder="b"}', value: 1}
  - name: one small primary is in trouble, and one only has a burst of writes and a scan
    interval: 1m
    input_series:
      - {series: 'everpage_mount_eviction_behind{job="everpage", instance="node1", holder="a", role="primary", reason="store"}', values: '1x20'}
      - {series: 'everpage_mount_free_bytes{job="everpage", instance="node1", holder="a", role="primary"}', values: '5x20'}
      - {series: 'everpage_mount_limit_bytes{job="everpage", instance="node1", holder="a", role="primary"}', values: '100x20'}
      - {series: 'everpage_mount_read_miss_ratio{job="everpage", instance="node1", holder="a", role="primary"}', values: '0.5x20'}
      - {series: 'everpage_mount_read_miss_seconds{job="everpage", instance="node1", holder="a", role="primary"}', values: '0.05x20'}
      - {series: 'everpage_mount_eviction_behind{job="everpage", instance="node1", holder="b", role="primary", reason="writes"}', values: '0x14 1x5'}
      - {series: 'everpage_mount_free_bytes{job="everpage", instance="node1", holder="b", role="primary"}', values: '50x20'}
      - {series: 'everpage_mount_limit_bytes{job="everpage", instance="node1", holder="b", role="primary"}', values: '100x20'}
      - {series: 'everpage_mount_read_miss_ratio{job="everpage", instance="node1", holder="b", role="primary"}', values: '0.9x20'}
      - {series: 'everpage_mount_read_miss_seconds{job="everpage", instance="node1", holder="b", role="primary"}', values: '0.001x20'}
    promql_expr_test:
      - expr: count by (alertname, holder, reason) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="EverpageMountEvictionBehind", holder="a", reason="store"}', value: 1}
          - {labels: '{alertname="EverpageMountDiskFilling", holder="a"}', value: 1}
          - {labels: '{alertname="EverpageMountReadsSlow", holder="a"}', value: 1}
