# Alert rules for Prometheus. "severity: page" means that history is being lost or soon will be;
# "severity: ticket" can wait for working hours.
# All nodes of a cluster must share one job label. `everpage doctor` shows the cause of each alert, and what to do.
# Series about a source have the label "source", except those of the source default. Keep that label in every aggregation:
# without it, a healthy source hides a broken one.
groups:
  - name: everpage
    rules:
      - alert: EverpageNotFollowing
        expr: max by (job, source) (everpage_following) == 0 and max by (job, source) (everpage_attached) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: no node receives WAL from the primary'
          description: New commits are not being recorded. `everpage status` shows the cause. The primary retains the WAL until the slot is invalidated.
      - alert: EverpageStandbyBehind
        expr: max by (job, source) (everpage_duty_fault{duty="standby"}) == 1 or max by (job, source) (everpage_standby_lag_bytes) > 2e9
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the followed standby receives no WAL, or is far behind'
          description: The latest commits are not being recorded. `everpage doctor` shows the cause.
      - alert: EverpageSourceDown
        expr: max by (job, source) (everpage_source_hosts_up) == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ $labels.source }}: none of its nodes is reachable'
          description: New commits are not being recorded, and its history cannot be read. `everpage source list` names the nodes.
      - alert: EverpageSourceStopped
        expr: min by (job, source, instance) (everpage_source_running) == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ $labels.source }}: it does not run on {{ $labels.instance }}'
          description: The node retries it, and serves its other sources. `everpage source list` shows the cause.
      - alert: EverpageFarBehind
        expr: max by (job, source) (everpage_primary_lsn_bytes) - max by (job, source) (everpage_readable_lsn_bytes) > 2e9
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the latest readable LSN is {{ $value | humanize1024 }}B behind the primary'
          description: The nodes or their disks are too slow for this write load.
      - alert: EverpageBacklog
        expr: max by (job, source, instance) (everpage_duty_fault{duty="backlog"}) == 1
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: {{ $labels.instance }} is falling behind, and its disk is filling'
          description: "`everpage doctor` shows whether ingest, archiving, uploading or trimming lags."
      - alert: EverpageSlotLost
        expr: max by (job, source) (everpage_slots_lost) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: a replication slot is missing or invalidated on the primary'
          description: The primary may remove WAL before it is received. Another node or the object store may have that WAL; `everpage info` lists any gaps.
      - alert: EverpageSlotNearlyLost
        expr: min by (job, source, slot) (everpage_slot_safe_bytes / (everpage_slot_safe_bytes + everpage_slot_retained_bytes)) < 0.25
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: slot {{ $labels.slot }} is about to exceed max_slot_wal_keep_size'
          description: If it does, the primary removes WAL that Everpage has not received. Let the node catch up, or increase the limit.
      - alert: EverpageSlotKeepsWAL
        expr: max by (job, source, slot) (everpage_slot_retained_bytes) > 20e9
        for: 15m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: slot {{ $labels.slot }} retains {{ $value | humanize1024 }}B of WAL on the primary'
          description: The primary's disk may fill up. A node is down or lagging, or WAL is not being archived to the object store.
      - alert: EverpageArchiveBehind
        expr: max by (job, source) (everpage_archive_lag_seconds) > 300
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: commits of the last {{ $value | humanizeDuration }} are not in the object store'
          description: They would be lost if the nodes and the primary were lost.
      - alert: EverpageArchiveStalled
        expr: max by (job, source) (everpage_backup_stalled_seconds{stage=~"wal|slot"}) > 60
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the WAL archive has not advanced for {{ $value | humanizeDuration }}'
          description: The primary retains all unarchived WAL, and its disk fills. `everpage status` shows the cause.
      - alert: EverpageUploadStalled
        expr: max by (job, source, instance) (everpage_backup_stalled_seconds{stage="pages"}) > 600
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: {{ $labels.instance }} has failed to upload pages for {{ $value | humanizeDuration }}'
          description: "`everpage status` shows the cause."
      - alert: EverpageObjectStoreUnfit
        expr: max by (job) (everpage_object_store_problems) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The object store lacks a capability, or a lifecycle rule endangers the backup
          description: "`everpage doctor` shows the problem."
      - alert: EverpagePasswordExposed
        expr: max by (job, source) (everpage_password_exposed) == 1
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: an earlier release stored a password in the object store'
          description: Change the password. `everpage doctor` shows which one was exposed.
      - alert: EverpageNotArchiving
        expr: max by (job, source) (everpage_following) == 1 and max by (job, source) (everpage_backup_lag_bytes) >= 0 unless max by (job, source) (everpage_archive_lag_bytes) >= 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: no node archives WAL to the object store'
          description: The leader archives WAL while a primary is attached. See its log for the cause.
      - alert: EverpageBackupBehind # allows for a --backup-every of up to 30 minutes
        expr: max by (job, source) (everpage_backup_lag_seconds) > 3600
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the page backup in the object store is {{ $value | humanizeDuration }} old'
          description: A recovery takes longer, because it replays more WAL, and nodes with a disk budget cannot evict pages.
      - alert: EverpageNoLeader
        expr: max by (job) (everpage_leader) == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: The cluster has no leader
          description: Reads and WAL streaming continue, but archiving and shard moves stop. A majority of the voters must be up and able to reach each other.
      - alert: EverpageReplicasMissing
        expr: max by (job, source) (everpage_missing_replicas) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: {{ $value }} shard replicas are missing'
          description: Another failure may make pages unreadable until they are fetched from the object store.
      - alert: EverpageNodeAway
        expr: max by (job) (everpage_nodes_away) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} nodes are unreachable"
          description: Restart them, or remove those that are permanently lost with `everpage node remove`.
      - alert: EverpageDamagedPages
        expr: max by (job, source) (everpage_damaged_pages) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: {{ $value }} pages cannot be read'
          description: "`everpage info` lists the relations and the LSNs from which they are affected. If a newer release can redo the records, upgrade and run `everpage repair`."
      - alert: EverpageCorruption
        expr: max by (job, source, instance) (everpage_corrupt_shards) > 0 or increase(everpage_repaired_reads_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: corrupt data was found on the disk of {{ $labels.instance }}'
          description: Reads were served from another replica or the object store, and the shard is being fetched again. Check the disk and the memory of this machine.
      - alert: EverpageCommitsWaiting
        expr: max by (job, source) (everpage_duty_fault{duty="commits"}) == 1
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: commits on the primary are waiting for a synchronous standby'
          description: "`everpage doctor` shows the cause and the remedy."
      - alert: EverpageVerifyFailed
        expr: max by (job, source) (everpage_duty_fault{duty="verify"}) == 1
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the latest everpage verify found a problem'
          description: "`everpage doctor` shows the first problem, and `everpage verify` all of them."
      - alert: EverpageDutyFailing # the excluded duties have alerts of their own
        expr: everpage_duty_fault{duty!~"follow|standby|commits|archive|hold-slot|upload|backlog|verify|prove"} == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the duty {{ $labels.duty }} is failing on {{ $labels.instance }}'
          description: "`everpage doctor` shows the cause and the remedy."
      - alert: EverpageNotVerified
        expr: time() - max by (job, source) (everpage_verified_timestamp_seconds) > 35 * 86400
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the backup was last verified {{ $value | humanizeDuration }} ago'
          description: Run `everpage verify`, preferably from a monthly timer. This rule takes effect after the first successful run.
      - alert: EverpageProofFailed
        expr: max by (job, source) (everpage_proof_failed) == 1
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the latest recoverability check (everpage prove) failed'
          description: "`everpage info` shows the failure. Use pg_amcheck to check whether the primary has the same problem, then run `everpage prove` again."
      - alert: EverpageProofStale
        expr: time() - max by (job, source) (everpage_proof_timestamp_seconds) > 8 * 86400
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: history was last proved recoverable {{ $value | humanizeDuration }} ago'
          description: Check why everpage-prove.timer is not running, or run `everpage prove`. This rule takes effect after the first successful run.
      - alert: EverpageCertificateExpires
        expr: min by (job) (everpage_certificate_expires_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: A client certificate expires in {{ $value | humanizeDuration }}
          description: "`everpage cert list` shows which one. Issue a new one with `everpage cert issue`, or revoke it if it is no longer needed."
      - alert: EverpageWriteFailed
        expr: max by (job, source, instance) (everpage_write_failed) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: {{ $labels.instance }} cannot write to its page store'
          description: The disk is full or failing. No acknowledged WAL is lost.
      - alert: EverpageDiskFull
        expr: min by (job, instance) (everpage_disk_free_bytes) < 5e9 or predict_linear(everpage_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full, or will be within a day
          description: Add disk space, retain less history with `everpage retention set`, or set --disk-budget with an object store.
      - alert: EverpageOverBudget
        expr: everpage_disk_used_bytes > everpage_disk_budget_bytes
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} exceeds its disk budget"
          description: Only pages that are in the object store can be evicted. `everpage status` shows what has not been uploaded.
      - alert: EverpageDestructiveTransaction
        expr: max by (job, source, kind) (increase(everpage_unusual_destructive_transactions_total[15m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: a transaction destroyed data ({{ $labels.kind }})'
          description: If that was not intended, `everpage changes` shows the transaction and the command that undoes it.
      - alert: EverpageNeedsUpgrade
        expr: min by (job, instance) (everpage_cluster_followed) == 0 or increase(everpage_unredone_records_total[15m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} needs a newer release"
          description: 'The other nodes, or the primary{{ with $labels.source }} of source {{ . }}{{ end }}, write data in a format that this release does not support.'
      - alert: EverpagePrimaryDown
        expr: max by (job, source) (everpage_primary_lock_held) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: no agent of everpage primary runs the database'
          description: '`everpage doctor` says why no spare has taken over.'
      - alert: EverpageUnplannedFailover
        # A later move ends the series, so its past is read.
        expr: time() - max by (job, source) (max_over_time(everpage_primary_unplanned_failover_time_seconds[1h])) < 3600
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the primary has failed, and was replaced'
          description: Unlogged tables are empty. `everpage status` names the former machine, whose log has the cause.
      - alert: EverpagePrimaryStuck
        # This series comes from the --http of everpage primary.
        expr: everpage_machine_silent_seconds > 30
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the primary's {{ $labels.part }} does not answer, and it is not being replaced"
          description: '`everpage doctor` says whether failover is suspended or refused.'
      - alert: EverpageFailoverSuspended
        expr: min by (job, source) (everpage_primary_failover_suspended) == 1
        for: 4h
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: failover is still suspended'
          description: No spare takes over until you run `everpage history fail-over --cancel`.
      - alert: EverpageFailoverRefused
        expr: min by (job, source) (everpage_primary_failover_refused) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: no spare may take over'
          description: A successor could lack commits or pages. `everpage doctor` shows the cause.
      - alert: EverpageSpareLost
        expr: max by (job, source) (everpage_primary_spares) == 0 and max by (job, source) (max_over_time(everpage_primary_spares[1d])) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the primary has no spare any more'
          description: The database stops if its machine fails. `everpage status` lists the agents.
      - alert: EverpageMountAtRisk
        expr: max by (job, source, holder) (everpage_mount_failed) == 1 or max by (job, source, holder) (everpage_mount_unstored_seconds{role="primary"}) > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the mount {{ $labels.holder }} is failing, or would not survive the loss of all nodes'
          description: Its server depends on the nodes. `everpage doctor` shows the cause.
      - alert: EverpageMountSilent
        expr: min by (job, source, holder, lease) (everpage_mount_silent_seconds) > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the mount {{ $labels.holder }} has stopped reporting'
          description: Its pages are retained until its lease ends. `everpage doctor` shows how to mount it again, or end the lease.
      - alert: EverpageMountEvictionBehind
        expr: max by (job, source, holder, reason) (avg_over_time(everpage_mount_eviction_behind[5m])) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the eviction of the mount {{ $labels.holder }} is behind ({{ $labels.reason }})'
          description: Its writes are delayed, or it outgrows its limit. `everpage doctor` shows its space by kind, and the remedy.
      - alert: EverpageMountDiskFilling
        expr: min by (job, source, holder) (everpage_mount_free_bytes{role="primary"} / everpage_mount_limit_bytes) < 0.1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: the disk of the mounted primary {{ $labels.holder }} is nearly full'
          description: Less than a tenth of its limit is free, and a full disk stops the server. `everpage status` shows its space by kind.
      - alert: EverpageMountReadsSlow
        expr: max by (job, source, holder) (everpage_mount_read_miss_ratio > 0.2 and everpage_mount_read_miss_seconds > 0.02)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: 'Source {{ or $labels.source "default" }}: {{ $value | humanizePercentage }} of the reads of the mount {{ $labels.holder }} wait for slow nodes'
          description: They take more than 20 ms on average. Check the nodes, or raise the limit with `everpage restore DIR --remount --disk SIZE`.
