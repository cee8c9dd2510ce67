# Alert rules for Prometheus. severity: page wakes somebody, since history is being lost or soon will be. severity: ticket can wait until morning.
# All nodes of a cluster have one job. `everpage doctor` tells the cause of each, and what to do.
groups:
  - name: everpage
    rules:
      - alert: EverpageNotFollowing
        expr: max by (job) (everpage_following) == 0 and max by (job) (everpage_attached) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: No node receives WAL from the primary
          description: What is committed now is not kept. `everpage status` says why; the primary keeps the WAL until its slot is lost.
      - alert: EverpageFarBehind
        expr: max by (job) (everpage_primary_lsn_bytes) - max by (job) (everpage_readable_lsn_bytes) > 2e9
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The newest readable LSN is {{ $value | humanize1024 }}B behind the primary
          description: Nodes are too slow for this load, or their disks are.
      - alert: EverpageSlotLost
        expr: max by (job) (everpage_slots_lost) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: A replication slot is missing on the primary, or the primary gave it up
          description: The primary may remove WAL that no node has. Another node or the object store may have it; `everpage info` lists holes.
      - alert: EverpageSlotNearlyLost
        expr: min by (job, slot) (everpage_slot_safe_bytes / (everpage_slot_safe_bytes + everpage_slot_retained_bytes)) < 0.25
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Slot {{ $labels.slot }} is about to exceed max_slot_wal_keep_size
          description: When it does, the primary removes WAL that Everpage lacks. Let the node catch up, or raise the limit.
      - alert: EverpageSlotKeepsWAL
        expr: max by (job, slot) (everpage_slot_retained_bytes) > 20e9
        for: 15m
        labels: {severity: page}
        annotations:
          summary: Slot {{ $labels.slot }} has the primary keep {{ $value | humanize1024 }}B of WAL
          description: The primary's disk may become full. A node is down or behind, or the object store does not take WAL.
      - alert: EverpageArchiveBehind
        expr: max by (job) (everpage_archive_lag_seconds) > 300
        for: 5m
        labels: {severity: page}
        annotations:
          summary: The object store lacks the commits of the last {{ $value | humanizeDuration }}
          description: They would be lost together with the nodes and the primary.
      - alert: EverpageArchiveStalled
        expr: max by (job) (everpage_backup_stalled_seconds{stage=~"wal|slot"}) > 60
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The WAL archive has not advanced for {{ $value | humanizeDuration }}
          description: The primary keeps all WAL meanwhile, and its disk fills. `everpage status` names the cause.
      - alert: EverpageUploadStalled
        expr: max by (job, instance) (everpage_backup_stalled_seconds{stage="pages"}) > 600
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has failed to upload pages for {{ $value | humanizeDuration }}"
          description: "`everpage status` names the cause."
      - alert: EverpageObjectStoreUnfit
        expr: max by (job) (everpage_object_store_problems) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The object store lacks a capability, or a lifecycle rule endangers the backup
          description: "`everpage doctor` names the problem."
      - alert: EverpagePasswordExposed
        expr: max by (job) (everpage_password_exposed) == 1
        labels: {severity: ticket}
        annotations:
          summary: An earlier release stored a password in the object store
          description: Change it. `everpage doctor` says which one.
      - alert: EverpageNotArchiving
        expr: max by (job) (everpage_following) == 1 and max by (job) (everpage_backup_lag_bytes) >= 0 unless max by (job) (everpage_archive_lag_bytes) >= 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: No node writes WAL to the object store
          description: The leader does so while a primary is followed. Its log says what keeps it from that.
      - alert: EverpageBackupBehind
        expr: max by (job) (everpage_backup_lag_seconds) > 3600
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The object store's pages are {{ $value | humanizeDuration }} old
          description: A recovery takes longer, since it replays more WAL, and nodes with a disk budget can't evict.
      - alert: EverpageNoLeader
        expr: max by (job) (everpage_leader) == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: The cluster has no leader
          description: Reads and receiving go on, but nothing is archived and no shard moves. Most nodes must be up and reach each other.
      - alert: EverpageReplicasMissing
        expr: max by (job) (everpage_missing_replicas) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} replicas of shards are missing"
          description: One more loss may make pages unreadable until they come from the object store.
      - alert: EverpageNodeAway
        expr: max by (job) (everpage_nodes_away) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} nodes can't be reached"
          description: Start them again, or remove those that are gone for good with `everpage node remove`.
      - alert: EverpageDamagedPages
        expr: max by (job) (everpage_damaged_pages) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} pages can't be read"
          description: "`everpage info` lists the relations, and since when. A newer release may know the records that this one could not redo: then `everpage repair`."
      - alert: EverpageCorruption
        expr: max by (job, instance) (everpage_corrupt_shards) > 0 or increase(everpage_repaired_reads_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: Something on the disk of {{ $labels.instance }} was corrupt
          description: Reads were answered from elsewhere, and the shard is fetched again. Check the disk and the memory of this machine.
      - alert: EverpageNotVerified
        expr: time() - max by (job) (everpage_verified_timestamp_seconds) > 35 * 86400
        labels: {severity: ticket}
        annotations:
          summary: The backup was last verified {{ $value | humanizeDuration }} ago
          description: Run `everpage verify`, best by a timer once a month. The rule begins with the first run that finds nothing wrong.
      - alert: EverpageProofFailed
        expr: max by (job) (everpage_proof_failed) == 1
        labels: {severity: page}
        annotations:
          summary: A server of the past was started, and something is wrong with it
          description: "`everpage info` says what. See with pg_amcheck whether the primary has the same fault, then run `everpage prove` again."
      - alert: EverpageProofStale
        expr: time() - max by (job) (everpage_proof_timestamp_seconds) > 8 * 86400
        labels: {severity: ticket}
        annotations:
          summary: History was last proved recoverable {{ $value | humanizeDuration }} ago
          description: See why everpage-prove.timer does not run, or run `everpage prove`. The rule begins with the first run that finds nothing wrong.
      - alert: EverpageCertificateExpires
        expr: min by (job) (everpage_certificate_expires_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: A client's certificate expires in {{ $value | humanizeDuration }}
          description: "`everpage cert list` shows which. `everpage cert issue` makes a new one; revoke the old one if nobody needs it."
      - alert: EverpageWriteFailed
        expr: max by (job, instance) (everpage_write_failed) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} can't write to its page store"
          description: The disk is full or broken. Nothing acknowledged is lost.
      - alert: EverpageDiskFull
        expr: min by (job, instance) (everpage_disk_free_bytes) < 5e9 or predict_linear(everpage_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: The disk of {{ $labels.instance }} is full within a day
          description: Give it more disk, keep less history with `everpage retention set`, or set --disk-budget with an object store.
      - alert: EverpageOverBudget
        expr: everpage_disk_used_bytes > everpage_disk_budget_bytes
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} takes more disk than its budget"
          description: It evicts only what the object store has. `everpage status` says what is missing there.
      - alert: EverpageNeedsUpgrade
        expr: min by (job, instance) (everpage_cluster_followed) == 0 or increase(everpage_unredone_records_total[15m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} needs a newer release"
          description: The other nodes, or the primary, write something that this release does not know.
