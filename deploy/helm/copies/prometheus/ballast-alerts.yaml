# Made by scripts/chart.sh. Edit deploy/prometheus/ballast-alerts.yaml instead.
# Alert rules for Ballast, worst first. Each `runbook` annotation names the section of the guide
# with the remedy, as a path in the repository. `runbook_url` is the same as a link, and is empty
# until Prometheus also has ballast-docs.yaml. docs/reference/metrics.md explains the metrics.
groups:
  - name: ballast
    rules:
      # A dead node's series vanish, so no other rule fires for it. These two recognise Ballast's
      # targets by the last day's series, and after that by their own alerts.
      - alert: BallastClusterDown
        expr: |
          max by (job) (
            up and on (job, instance) (last_over_time(ballast_node_ready[1d]) or ALERTS{alertname="BallastNodeDown"})
          ) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No storage node of {{ $labels.job }} answers: all hosts wait"
          description: "The nodes are down, or Prometheus can't reach their port 7432. Start them: the cluster serves as soon as a majority runs."
          runbook: "docs/guide/trouble.md#no-answer-at-all-ballastclusterdown"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#no-answer-at-all-ballastclusterdown{{ end }}'
      - alert: BallastWriteInDoubt
        expr: ballast_write_in_doubt == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.volume }} waits for {{ $labels.peer }}: its last write is damaged on {{ $labels.name }}"
          description: "Start {{ $labels.peer }}. If that is impossible, `ballastctl pool accept-loss --node {{ $labels.name }} --reason TEXT` goes on without the write, which may have been acknowledged."
          runbook: "docs/guide/trouble.md#write-in-doubt-ballastwriteindoubt"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#write-in-doubt-ballastwriteindoubt{{ end }}'
      - alert: BallastSurvivorAwaited
        expr: ballast_survivor_awaited == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.volume }} was recovered, and waits for {{ $labels.peer }}, which may have later data"
          description: "Start {{ $labels.peer }}. If its disk is lost, `ballastctl pool replace --node {{ $labels.peer }} --force --reason TEXT` goes on without it."
          runbook: "docs/guide/trouble.md#survivor-awaited-ballastsurvivorawaited"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#survivor-awaited-ballastsurvivorawaited{{ end }}'
      - alert: BallastMapUnreadable
        expr: ballast_map_unreadable == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.volume }} waits on {{ $labels.name }} for a page of its map that gives an I/O error"
          description: "Check the disk and its cable, and start the nodes of any other replicas. If neither helps, `ballastctl pool accept-loss --node {{ $labels.name }} --reason TEXT` goes on without the blocks of that page."
          runbook: "docs/guide/trouble.md#map-unreadable-ballastmapunreadable"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#map-unreadable-ballastmapunreadable{{ end }}'
      - alert: BallastNodeDown
        # Two days, because maintenance may silence it for one.
        expr: |
          up == 0 and on (job, instance) (last_over_time(ballast_node_ready[2d]) or ALERTS{alertname="BallastNodeDown"})
          unless on (job, instance) (
            last_over_time(ballast_node_info[1d])
              and on (job, name) label_replace(ballast_peer_maintenance == 1, "name", "$1", "peer", "(.*)")
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Storage node {{ $labels.instance }} does not answer"
          description: "Its volumes have one replica less, and those with no other replica are not served. Start the node."
          runbook: "docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown{{ end }}'
      - alert: BallastVolumeWithoutLeader
        expr: max by (job, volume) (ballast_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} has no leader that a majority follows: its hosts wait"
          description: "No majority of its replicas is up and connected. Start their nodes, and check the network between them."
          runbook: "docs/guide/trouble.md#volume-unavailable-ballastvolumewithoutleader"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-unavailable-ballastvolumewithoutleader{{ end }}'
      # Fires if the last replica vanished together with its shard; a deleted volume's replica
      # vanishes earlier. If no node is left, only BallastClusterDown fires.
      - alert: BallastVolumeGone
        expr: |
          count by (job, volume) (
            topk by (job, volume) (1, max_over_time(timestamp(ballast_raft_leader)[1d:1m]))
              >= on (job, instance, shard) group_left ()
                max by (job, instance, shard) (max_over_time(timestamp(ballast_node_ready)[1d:1m]))
            unless on (job, instance, shard) ballast_node_ready
          )
          and on (job) ballast_node_ready
          unless on (job, volume) ballast_raft_leader
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No replica of volume {{ $labels.volume }} runs: its hosts wait"
          description: "Every node or pool with one of its replicas is down. `ballastctl volume show` names them. Start them."
          runbook: "docs/guide/trouble.md#volume-unavailable-ballastvolumegone"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-unavailable-ballastvolumegone{{ end }}'
      - alert: BallastPoolNotWritable
        expr: ballast_pool_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} is full: writes that add blocks to its volumes wait"
          description: "Delete volumes or snapshots, or run fstrim, and the writes resume. NVMe hosts, pods and mapped devices wait without a time limit. Other NBD clients get errors after four minutes (volumes.no_space_seconds). Reads continue, and so do overwrites of blocks that no snapshot holds."
          runbook: "docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld{{ end }}'
      - alert: BallastWritesHeld
        expr: ballast_writes_held > 0
        labels: {severity: critical}
        annotations:
          summary: "Writes that add blocks to volumes led by {{ $labels.instance }} wait for space"
          description: "A pool of these volumes is full, or they have used their share of its last free space. Find it with `ballastctl pool list`. Delete volumes or snapshots, or run fstrim."
          runbook: "docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld{{ end }}'
      - alert: BallastHostErrors
        expr: sum by (job, volume) (rate(ballast_volume_errors_total[5m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Hosts of volume {{ $labels.volume }} get I/O errors"
          description: "The serving node's log gives the cause."
          runbook: "docs/guide/trouble.md#ballasthosterrors"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballasthosterrors{{ end }}'
      - alert: BallastReplicasDiffer
        expr: ballast_raft_differing_blocks > 0
        labels: {severity: critical}
        annotations:
          summary: "Replicas of {{ $labels.volume }} hold different blocks: {{ $labels.instance }} and another"
          description: "Ballast can't tell which copy is right, so it repairs nothing. Keep the pools and logs of all the volume's nodes."
          runbook: "docs/guide/trouble.md#replicas-differ-ballastreplicasdiffer"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#replicas-differ-ballastreplicasdiffer{{ end }}'
      - alert: BallastBlocksNotMended
        expr: ballast_scrub_unmended_blocks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Disk {{ $labels.shard }} of {{ $labels.instance }} has damaged blocks that no other replica could supply"
          description: "Start the nodes that are down, so that the blocks can be repaired. If no node has a good copy, the log lists the blocks."
          runbook: "docs/guide/trouble.md#blocks-damaged-ballastblocksnotmended"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#blocks-damaged-ballastblocksnotmended{{ end }}'
      - alert: BallastNodeNotReady
        expr: ballast_node_ready == 0 or ballast_shard_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} does not serve"
          description: "The cluster has not accepted its pool, the shard hangs, or its pool has failed. The node's log gives the cause."
          runbook: "docs/guide/trouble.md#a-node-or-pool-is-down"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#a-node-or-pool-is-down{{ end }}'
      - alert: BallastPeerLinkDown
        expr: ballast_peer_link_up == 0 unless on (job, peer) ballast_peer_maintenance == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no link to shard {{ $labels.shard }} of {{ $labels.peer }}"
          description: "That node or shard is down, or the network between the two has failed. Volumes on both have one replica less."
          runbook: "docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown{{ end }}'
      - alert: BallastReplicaSuspect
        expr: ballast_suspect_replicas > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replicas that may have lost acknowledged writes"
          description: "They normally catch up by themselves under a leader of a newer term. If not, the node's log says what is missing. A volume's replica is replaced once the others are in sync. A member of the cluster group needs `ballastctl pool replace`, and an only copy needs `ballastd recover`."
          runbook: "docs/guide/trouble.md#ballastreplicasuspect"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastreplicasuspect{{ end }}'
      - alert: BallastReplicaCramped
        # Each new attempt may clear the gauge for a moment.
        expr: max_over_time(ballast_raft_cramped[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.instance }} has no space for its rebuild"
          description: "Delete or trim volumes on its pool, or enlarge or replace the pool."
          runbook: "docs/guide/trouble.md#rebuild-stalled-ballastreplicacramped"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#rebuild-stalled-ballastreplicacramped{{ end }}'
      - alert: BallastReplicaLags
        expr: ballast_raft_follower_lag_entries > 10000 unless on (job, peer) ballast_peer_maintenance == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.peer }} lags"
          description: "Its disk or network is too slow, or it is catching up after an outage."
          runbook: "docs/guide/trouble.md#volume-degraded-ballastreplicalags"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-degraded-ballastreplicalags{{ end }}'
      # One alert for all volumes, because a node that is down degrades thousands.
      - alert: BallastVolumesDegraded
        expr: count by (job) (ballast_volume_replicas_not_in_sync > 0) unless on (job) ballast_peer_maintenance == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Volumes have lacked a replica for an hour: {{ $value }} now"
          description: "`ballastctl status` names them, and `ballastctl plan` says what their repair waits for."
          runbook: "docs/guide/trouble.md#volume-degraded-ballastvolumesdegraded"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#volume-degraded-ballastvolumesdegraded{{ end }}'
      - alert: BallastVolumeThrottled
        expr: max by (job, volume, limit) (rate(ballast_volume_throttled_seconds_total[5m])) > 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} waits for its {{ $labels.limit }} limit most of the time"
          description: "If it needs more, give its claim another VolumeAttributesClass, or use `ballastctl volume set`."
          runbook: "docs/guide/trouble.md#ballastvolumethrottled"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastvolumethrottled{{ end }}'
      - alert: BallastDamagedBlocks
        expr: increase(ballast_damaged_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Disk {{ $labels.shard }} of {{ $labels.instance }} returned damaged blocks"
          description: "They are repaired from another replica (ballast_repaired_blocks_total). Check the disk."
          runbook: "docs/guide/trouble.md#ballastdamagedblocks"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastdamagedblocks{{ end }}'
      - alert: BallastPoolNotScrubbed
        expr: ballast_scrub_unread_seconds > 1.5 * ballast_scrub_period_seconds and ballast_scrub_period_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} was not scrubbed within its period"
          description: "Its disk is too slow or too busy for volumes.scrub_days, or part of a map is unreadable. See the node's log."
          runbook: "docs/guide/trouble.md#ballastpoolnotscrubbed"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastpoolnotscrubbed{{ end }}'
      - alert: BallastBackupOverdue
        expr: max by (job) (ballast_backups_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Volumes lack the backup that a schedule should have made"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#backup-overdue-job-waits-ballastbackupoverdue"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#backup-overdue-job-waits-ballastbackupoverdue{{ end }}'
      - alert: BallastBackupDamaged
        expr: max by (job) (ballast_backups_damaged) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Backups may not be whole"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#backup-damaged-ballastbackupdamaged"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#backup-damaged-ballastbackupdamaged{{ end }}'
      - alert: BallastRestoreTestFailed
        expr: max by (job) (ballast_restore_tests_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A restore test has failed"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#restore-test-failed-ballastrestoretestfailed"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#restore-test-failed-ballastrestoretestfailed{{ end }}'
      - alert: BallastScheduleFailing
        expr: max by (job) (ballast_schedules_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A schedule has left a volume out"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#schedule-failing-ballastschedulefailing"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#schedule-failing-ballastschedulefailing{{ end }}'
      - alert: BallastStandbyBehind
        expr: max by (job) (ballast_standbys_behind) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby is behind"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#standby-behind-ballaststandbybehind"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#standby-behind-ballaststandbybehind{{ end }}'
      - alert: BallastSeriesTakenOver
        expr: max by (job) (ballast_series_taken_over) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby was promoted, and its source is no longer backed up"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#series-taken-over-ballastseriestakenover"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#series-taken-over-ballastseriestakenover{{ end }}'
      - alert: BallastTakeoverWaits
        expr: max by (job) (ballast_takeovers_waiting) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A volume was promoted by force, and has had no backup since"
          description: "Run ballastctl status, which names the volumes and says what to do."
          runbook: "docs/guide/trouble.md#takeover-waits-ballasttakeoverwaits"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#takeover-waits-ballasttakeoverwaits{{ end }}'
      - alert: BallastDiskFailing
        expr: ballast_pool_disk_failing == 1
        labels: {severity: warning}
        annotations:
          summary: "The disk of pool {{ $labels.shard }} of {{ $labels.instance }} is failing"
          description: "Its reads have failed in several places. Check it, and replace it."
          runbook: "docs/guide/trouble.md#disk-failing-ballastdiskfailing"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#disk-failing-ballastdiskfailing{{ end }}'
      - alert: BallastPoolNearlyFull
        expr: ballast_pool_free_bytes / ballast_pool_capacity_bytes < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} is nearly full"
          description: "Once it is full, writes that add blocks wait, and fail for some NBD clients. Delete volumes or snapshots, or run fstrim."
          runbook: "docs/guide/trouble.md#pool-nearly-full-ballastpoolnearlyfull"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#pool-nearly-full-ballastpoolnearlyfull{{ end }}'
      - alert: BallastWritesSlow
        expr: histogram_quantile(0.99, sum by (le, job, instance) (rate(ballast_command_seconds_bucket{operation="write"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One write in a hundred through {{ $labels.instance }} takes longer than 100 ms"
          description: "ballast_stage_seconds on the leaders shows which stage is slow."
          runbook: "docs/guide/trouble.md#ballastwritesslow"
          runbook_url: '{{ with query "ballast:docs:info" }}{{ . | first | label "url" }}/guide/trouble.md#ballastwritesslow{{ end }}'
