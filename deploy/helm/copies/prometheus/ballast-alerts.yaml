# Made by scripts/chart.sh. Edit deploy/prometheus/ballast-alerts.yaml instead.
# Alert rules for Ballast, most serious first. Each `runbook` annotation is the repository path of
# the guide section with the remedy. `runbook_url` links to the same section, and is empty until
# Prometheus also loads ballast-docs.yaml. So is `remedy_url`, which links to the section on a
# reason of `ballastctl status`. docs/reference/metrics.md explains the metrics.
groups:
  - name: ballast
    rules:
      # A dead node's series vanish, so no other rule fires for the node. This rule and
      # BallastNodeDown recognise Ballast's targets by their recent series, and once these have
      # expired, by a BallastNodeDown alert that is still active.
      - alert: BallastClusterDown
        expr: |
          max by (job) (
            up and on (job, instance) (last_over_time(ballast_node_ready[1d]) or ALERTS{alertname="BallastNodeDown"})
          ) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No storage node of {{ $labels.job }} responds, so all I/O is stalled"
          description: "The nodes are down, or Prometheus cannot reach their port 7432. Start the nodes. I/O resumes as soon as a majority is running."
          runbook: "docs/guide/trouble.md#no-answer-at-all-ballastclusterdown"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#no-answer-at-all-ballastclusterdown{{ end }}'
      # This rule and BallastClusterDegraded cover every reason of `ballastctl status`. Both go by
      # how long one reason has lasted for one object, so the brief outages of successive nodes or
      # volumes in a rolling update do not add up.
      - alert: BallastClusterUnavailable
        expr: |
          max by (job, reason) (
            ballast_status_reasons{severity="unavailable"} and ballast_status_reason_seconds >= 60
            unless on (job, instance) ballast:node_excluded:reasons
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The status of {{ $labels.job }} is unavailable: {{ $labels.reason }} (currently {{ $value }})"
          description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
          runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded{{ end }}'
          remedy_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#{{ $labels.reason }}{{ end }}'
      - alert: BallastWriteInDoubt
        expr: ballast_write_in_doubt == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} is waiting for {{ $labels.peer }}, because the last write is damaged on {{ $labels.name }}"
          description: "Start {{ $labels.peer }}. If you cannot, discard the write with `ballastctl pool accept-loss --node {{ $labels.name }} --reason TEXT`. The write may have been acknowledged to a host."
          runbook: "docs/guide/trouble.md#write-in-doubt-ballastwriteindoubt"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#write-in-doubt-ballastwriteindoubt{{ end }}'
      - alert: BallastSurvivorAwaited
        expr: ballast_survivor_awaited == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Recovered volume {{ $labels.volume }} is waiting for {{ $labels.peer }}, which may have newer data"
          description: "Start {{ $labels.peer }}. If the node's disk is lost, run `ballastctl pool replace --node {{ $labels.peer }} --force --reason TEXT`. The volume then continues, and loses any writes that only this node had."
          runbook: "docs/guide/trouble.md#survivor-awaited-ballastsurvivorawaited"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#survivor-awaited-ballastsurvivorawaited{{ end }}'
      - alert: BallastMapUnreadable
        expr: ballast_map_unreadable == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.name }} cannot start, because a page of its extent map gives an I/O error"
          description: "Check the disk and the cable, and start the nodes of any other replicas. If neither helps, run `ballastctl pool accept-loss --node {{ $labels.name }} --reason TEXT`. The replica then loses the blocks mapped by the page."
          runbook: "docs/guide/trouble.md#map-unreadable-ballastmapunreadable"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#map-unreadable-ballastmapunreadable{{ end }}'
      - alert: BallastNodeDown
        # Looks back two days, because maintenance may suppress the alert for one day.
        expr: |
          up == 0 and on (job, instance) (last_over_time(ballast_node_ready[2d]) or ALERTS{alertname="BallastNodeDown"})
          unless on (job, instance) (
            last_over_time(ballast_node_info[1d])
              and on (job, name) label_replace(ballast_peer_maintenance == 1, "name", "$1", "peer", "(.*)")
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Storage node {{ $labels.instance }} is unreachable"
          description: "Volumes with a replica on this node have one replica fewer, and volumes with no other replica are unavailable. Start the node."
          runbook: "docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown{{ end }}'
      - alert: BallastVolumeWithoutLeader
        expr: max by (job, volume) (ballast_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} has no leader, so I/O is stalled"
          description: "A majority of the volume's replicas must be running and connected. Start the replicas' nodes, and check the network between them."
          runbook: "docs/guide/trouble.md#volume-unavailable-ballastvolumewithoutleader"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-unavailable-ballastvolumewithoutleader{{ end }}'
      # Fires if the last replica vanished together with its shard; a deleted volume's replica
      # vanishes earlier. If no node is left, only BallastClusterDown fires.
      - alert: BallastVolumeGone
        expr: |
          count by (job, volume) (
            topk by (job, volume) (1, ballast:replica_last_seen:timestamp)
              >= on (job, instance, shard) group_left () ballast:shard_last_seen:timestamp
            unless on (job, instance, shard) ballast_node_ready
          )
          and on (job) ballast_node_ready
          unless on (job, volume) ballast_raft_leader
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No replica of volume {{ $labels.volume }} is running, so I/O is stalled"
          description: "Every node or pool with a replica of the volume is down. Find the nodes with `ballastctl volume show`, and start them."
          runbook: "docs/guide/trouble.md#volume-unavailable-ballastvolumegone"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-unavailable-ballastvolumegone{{ end }}'
      - alert: BallastPoolNotWritable
        expr: ballast_pool_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} is full, so writes that allocate new blocks are stalled"
          description: "Delete volumes or snapshots, or run fstrim, and the writes resume. NVMe hosts, pods and mapped devices wait without a time limit. Other NBD clients get errors after four minutes (volumes.no_space_seconds). Reads continue, and so do overwrites of blocks that no snapshot holds."
          runbook: "docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld{{ end }}'
      - alert: BallastWritesHeld
        expr: ballast_writes_held > 0
        labels: {severity: critical}
        annotations:
          summary: "Volumes led by {{ $labels.instance }} have writes waiting for space"
          description: "One of the volumes' pools is full, or the volumes have used up their share of the pool's remaining space. Find the pool with `ballastctl pool list`. Delete volumes or snapshots, or run fstrim."
          runbook: "docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld{{ end }}'
      - alert: BallastHostErrors
        expr: sum by (job, volume) (rate(ballast_volume_errors_total[5m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Hosts of volume {{ $labels.volume }} get I/O errors"
          description: "The log of the node that serves the host gives the cause."
          runbook: "docs/guide/trouble.md#ballasthosterrors"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballasthosterrors{{ end }}'
      - alert: BallastReplicasDiffer
        expr: ballast_raft_differing_blocks > 0
        labels: {severity: critical}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.instance }} holds different data than another replica"
          description: "Ballast cannot tell which copy is correct, and does not repair the blocks. Keep the pools and logs of all the volume's nodes."
          runbook: "docs/guide/trouble.md#replicas-differ-ballastreplicasdiffer"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#replicas-differ-ballastreplicasdiffer{{ end }}'
      - alert: BallastBlocksNotMended
        expr: ballast_scrub_unmended_blocks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} has damaged blocks that could not be repaired from another replica"
          description: "Start any nodes that are down, so that the blocks can be repaired. If no node has a good copy, the log lists the blocks."
          runbook: "docs/guide/trouble.md#blocks-damaged-ballastblocksnotmended"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#blocks-damaged-ballastblocksnotmended{{ end }}'
      # Maintenance suppresses the reasons that a stopped node causes, and for five more minutes,
      # because the nodes of a large cluster poll the status rarely.
      - alert: BallastClusterDegraded
        expr: |
          max by (job, reason) (
            (
              ballast_status_reasons{severity="degraded"} unless on (job, instance) ballast:node_excluded:reasons
              or ballast_status_reasons and ballast:node_excluded:reasons
            )
            and ballast_status_reason_seconds >= 15 * 60
            unless (
              ballast_status_reasons{reason=~"node-down|link-down|no-quorum|volume-degraded|no-progress"}
              and on (job) max_over_time(ballast_peer_maintenance[5m]) == 1
            )
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The status of {{ $labels.job }} is degraded: {{ $labels.reason }} (currently {{ $value }})"
          description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
          runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded{{ end }}'
          remedy_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#{{ $labels.reason }}{{ end }}'
      # These are notes, so BallastClusterDegraded does not cover them.
      - alert: BallastCertificateNotRenewed
        expr: max by (job, reason) (ballast_status_reasons{reason=~"certificate-expires|certificate-unusable"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.job }} needs renewal: {{ $labels.reason }} (currently {{ $value }})"
          description: "Run `ballastctl status`, which names the certificate. Renew it, or on Kubernetes read the operator's log."
          runbook: "docs/guide/trouble.md#certificate-expires-certificate-unusable"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#certificate-expires-certificate-unusable{{ end }}'
      - alert: BallastNodeNotReady
        expr: ballast_node_ready == 0 or ballast_shard_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} is not serving"
          description: "The cluster has not accepted the shard's pool, the pool has failed, or the shard is hung. The node's log gives the cause."
          runbook: "docs/guide/trouble.md#a-node-or-pool-is-down"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#a-node-or-pool-is-down{{ end }}'
      - alert: BallastPeerLinkDown
        expr: ballast_peer_link_up == 0 unless on (job, peer) ballast_peer_maintenance == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach shard {{ $labels.shard }} of {{ $labels.peer }}"
          description: "The peer or the shard is down, or the network between the two nodes has failed. Volumes with replicas on both nodes have one replica fewer."
          runbook: "docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown{{ end }}'
      - alert: BallastReplicaSuspect
        expr: ballast_suspect_replicas > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replicas that may have lost acknowledged writes"
          description: "Such replicas normally catch up automatically once a leader of a newer term is elected. Otherwise, the node's log says what is missing. A volume's replica is replaced once the other replicas are in sync. For a replica of the cluster group, run `ballastctl pool replace`. For a volume's only replica, run `ballastd recover`."
          runbook: "docs/guide/trouble.md#ballastreplicasuspect"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastreplicasuspect{{ end }}'
      - alert: BallastReplicaCramped
        # Each new attempt may clear the gauge for a moment.
        expr: max_over_time(ballast_raft_cramped[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.instance }} cannot be rebuilt, because the pool has no space"
          description: "Delete or trim volumes on the replica's pool, or enlarge or replace the pool."
          runbook: "docs/guide/trouble.md#rebuild-stalled-ballastreplicacramped"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#rebuild-stalled-ballastreplicacramped{{ end }}'
      - alert: BallastReplicaLags
        expr: ballast_raft_follower_lag_entries > 10000 unless on (job, peer) ballast_peer_maintenance == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.peer }} is lagging behind the leader"
          description: "The replica's disk or network is too slow, or the replica is catching up after an outage."
          runbook: "docs/guide/trouble.md#volume-degraded-ballastreplicalags"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-degraded-ballastreplicalags{{ end }}'
      # One alert for all volumes, because a node that is down degrades thousands.
      - alert: BallastVolumesDegraded
        expr: count by (job) (ballast_volume_replicas_not_in_sync > 0) unless on (job) ballast_peer_maintenance == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Volumes have been degraded for an hour (currently {{ $value }})"
          description: "`ballastctl status` names the volumes, and `ballastctl plan` shows what their repair is waiting for."
          runbook: "docs/guide/trouble.md#volume-degraded-ballastvolumesdegraded"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-degraded-ballastvolumesdegraded{{ end }}'
      - alert: BallastVolumeThrottled
        expr: max by (job, volume, limit) (rate(ballast_volume_throttled_seconds_total[5m])) > 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} is throttled by its {{ $labels.limit }} limit most of the time"
          description: "To raise the limit, give the volume's claim another VolumeAttributesClass, or use `ballastctl volume set`."
          runbook: "docs/guide/trouble.md#ballastvolumethrottled"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastvolumethrottled{{ end }}'
      - alert: BallastDamagedBlocks
        expr: increase(ballast_damaged_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of pool {{ $labels.shard }} of {{ $labels.instance }} returned damaged blocks"
          description: "Ballast repairs such blocks from another replica (see ballast_repaired_blocks_total). Check the disk."
          runbook: "docs/guide/trouble.md#ballastdamagedblocks"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastdamagedblocks{{ end }}'
      - alert: BallastPoolNotScrubbed
        expr: ballast_scrub_unread_seconds > 1.5 * ballast_scrub_period_seconds and ballast_scrub_period_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} was not scrubbed in time"
          description: "The disk is too slow or too busy to finish a scrub within volumes.scrub_days, or part of an extent map is unreadable. See the node's log."
          runbook: "docs/guide/trouble.md#ballastpoolnotscrubbed"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastpoolnotscrubbed{{ end }}'
      - alert: BallastBackupOverdue
        expr: max by (job) (ballast_backups_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A scheduled backup is overdue"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#backup-overdue-job-waits-ballastbackupoverdue"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#backup-overdue-job-waits-ballastbackupoverdue{{ end }}'
      - alert: BallastBackupDamaged
        expr: max by (job) (ballast_backups_damaged) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Some backups may be incomplete or damaged"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#backup-damaged-ballastbackupdamaged"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#backup-damaged-ballastbackupdamaged{{ end }}'
      - alert: BallastRestoreTestFailed
        expr: max by (job) (ballast_restore_tests_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A restore test has failed"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#restore-test-failed-ballastrestoretestfailed"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#restore-test-failed-ballastrestoretestfailed{{ end }}'
      - alert: BallastScheduleFailing
        expr: max by (job) (ballast_schedules_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A schedule has skipped a volume"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#schedule-failing-ballastschedulefailing"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#schedule-failing-ballastschedulefailing{{ end }}'
      - alert: BallastStandbyBehind
        expr: max by (job) (ballast_standbys_behind) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby volume is out of date, or cannot apply the newest backup"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#standby-behind-ballaststandbybehind"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#standby-behind-ballaststandbybehind{{ end }}'
      - alert: BallastSeriesTakenOver
        expr: max by (job) (ballast_series_taken_over) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A volume is not being backed up, because its standby was promoted"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#series-taken-over-ballastseriestakenover"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#series-taken-over-ballastseriestakenover{{ end }}'
      - alert: BallastTakeoverWaits
        expr: max by (job) (ballast_takeovers_waiting) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A volume was promoted by force, and has not been backed up since"
          description: "Run `ballastctl status`, which names the affected volumes and the remedy."
          runbook: "docs/guide/trouble.md#takeover-waits-ballasttakeoverwaits"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#takeover-waits-ballasttakeoverwaits{{ end }}'
      - alert: BallastDiskFailing
        expr: ballast_pool_disk_failing == 1
        labels: {severity: warning}
        annotations:
          summary: "The disk of pool {{ $labels.shard }} of {{ $labels.instance }} is failing"
          description: "Reads have failed in several places on the disk. Check the disk, and replace it."
          runbook: "docs/guide/trouble.md#disk-failing-ballastdiskfailing"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#disk-failing-ballastdiskfailing{{ end }}'
      - alert: BallastPoolNearlyFull
        expr: ballast_pool_free_bytes / ballast_pool_capacity_bytes < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} is nearly full"
          description: "Once the pool is full, writes that allocate new blocks stall, and fail for some NBD clients. Delete volumes or snapshots, or run fstrim."
          runbook: "docs/guide/trouble.md#pool-nearly-full-ballastpoolnearlyfull"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#pool-nearly-full-ballastpoolnearlyfull{{ end }}'
      - alert: BallastWritesSlow
        expr: histogram_quantile(0.99, sum by (le, job, instance) (rate(ballast_command_seconds_bucket{operation="write"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of the writes through {{ $labels.instance }} take longer than 100 ms"
          description: "Check ballast_stage_seconds on the leaders to see which stage is slow."
          runbook: "docs/guide/trouble.md#ballastwritesslow"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastwritesslow{{ end }}'
  - name: ballast-records
    rules:
      # A node that is rejected, or cut off from a cluster that has a quorum, cannot judge the
      # cluster. The lookback bridges an election.
      - record: ballast:node_excluded:reasons
        expr: |
          ballast_status_reasons{severity="unavailable", reason=~"node-refused|no-quorum"}
          and on (job) max_over_time(ballast_raft_leader{volume="(cluster group)"}[2m]) == 1
      # When each shard and each replica was last scraped. Each rule carries its own result forward
      # for a day, also across an outage of Prometheus of up to an hour. Shards come first: a scrape
      # between the two rules must not make a replica look older than its shard.
      - record: ballast:shard_last_seen:timestamp
        expr: |
          max by (job, instance, shard) (
            timestamp(ballast_node_ready)
            or last_over_time(ballast:shard_last_seen:timestamp[1h]) > time() - 24 * 3600
          )
      - record: ballast:replica_last_seen:timestamp
        expr: |
          max by (job, instance, shard, volume) (
            timestamp(ballast_raft_leader)
            or last_over_time(ballast:replica_last_seen:timestamp[1h]) > time() - 24 * 3600
          )
