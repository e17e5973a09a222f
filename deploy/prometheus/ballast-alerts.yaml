# Alert rules for Ballast: what an administrator must see to, worst first. docs/reference/metrics.md says what
# each metric means. Checked by `promtool check rules` in the daemon's tests.
groups:
  - name: ballast
    rules:
      # Series of a node that is gone vanish, so all other rules are silent about it. These two know
      # Ballast's targets by the last day's series, and after that by their own alerts.
      - alert: BallastClusterDown
        expr: |
          max by (job) (
            up and on (job, instance) (last_over_time(ballast_node_ready[1d]) or ALERTS{alertname="BallastNodeDown"})
          ) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No storage node of {{ $labels.job }} answers: all hosts wait"
          description: "The nodes are down, or Prometheus can't reach port 7432 of them. Start them: the cluster serves as soon as a majority runs."
      - alert: BallastNodeDown
        expr: up == 0 and on (job, instance) (last_over_time(ballast_node_ready[1d]) or ALERTS{alertname="BallastNodeDown"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Storage node {{ $labels.instance }} does not answer"
          description: "Its volumes have a replica less; those whose only replica it has are not served. Start the node, or see docs/guide/node-failure.md."
      - alert: BallastVolumeWithoutLeader
        expr: max by (job, volume) (ballast_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} has no leader that a majority follows: its hosts wait"
          description: "Fewer than half of its replicas are up and see each other. Start their nodes; check the network between them."
      # The replica that was seen last vanished together with its shard: that of a deleted volume goes before.
      # With no node left, BallastClusterDown says it once for all volumes.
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
          description: "The node or pool with its only replica is down, or all that have one: `ballastctl volume show` names them. Start them, or see docs/guide/recover.md."
      - alert: BallastPoolNotWritable
        expr: ballast_pool_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} is full: writes that add blocks to its volumes wait"
          description: "Delete volumes or snapshots, or trim (fstrim) file systems, within four minutes of the first such write (volumes.no_space_seconds): then all goes on by itself. Later writes fail, and file systems may turn read-only. Reads go on, and so does overwriting what no snapshot holds."
      - alert: BallastWritesHeld
        expr: ballast_writes_held > 0
        labels: {severity: critical}
        annotations:
          summary: "Writes that add blocks to volumes led by {{ $labels.instance }} wait for room"
          description: "A pool of these volumes is full, or they have had their part of what was left: `ballastctl pool list` shows which. Delete volumes, or trim (fstrim) the file systems on them, within four minutes of the first such write (volumes.no_space_seconds)."
      - alert: BallastHostErrors
        expr: sum by (job, volume) (rate(ballast_volume_errors_total[5m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Hosts of volume {{ $labels.volume }} get I/O errors"
          description: "The log of the node that serves them says why."
      - alert: BallastReplicasDiffer
        expr: ballast_raft_differing_blocks > 0
        labels: {severity: critical}
        annotations:
          summary: "Replicas of {{ $labels.volume }} hold different blocks: {{ $labels.instance }} and another"
          description: "Nothing is repaired, because nobody knows which is right. Keep the pools and the logs of all its nodes: docs/guide/scrub.md says what to do."
      - alert: BallastBlocksNotMended
        expr: ballast_scrub_unmended_blocks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Disk {{ $labels.shard }} of {{ $labels.instance }} has damaged blocks that no other replica could give"
          description: "Start the nodes that are down: the blocks are then repaired. If no node has them, the log names them."
      - alert: BallastNodeNotReady
        expr: ballast_node_ready == 0 or ballast_shard_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} does not serve"
          description: "The cluster has not accepted its pool's start, or it hangs; or it is a further shard whose pool has failed. The node's log says why."
      - alert: BallastPeerLinkDown
        expr: ballast_peer_link_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no link to shard {{ $labels.shard }} of {{ $labels.peer }}"
          description: "The node is down, or its shard, or the network between the two is. Volumes on both have one replica less."
      - alert: BallastReplicaSuspect
        expr: ballast_suspect_replicas > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replicas that may have forgotten what they acknowledged"
          description: "They are brought up by a leader of a newer term by themselves. If that does not happen, the node's log says what is missing: a volume's replica gets a successor when the others are in sync, the cluster group's with `ballastctl pool replace`, an only copy with `ballastd recover`."
      - alert: BallastReplicaLags
        expr: ballast_raft_follower_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.volume }} on {{ $labels.peer }} lags"
          description: "Its disk or network is too slow, or it is being brought up after an outage."
      - alert: BallastDamagedBlocks
        expr: increase(ballast_damaged_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Disk {{ $labels.shard }} of {{ $labels.instance }} returned damaged blocks"
          description: "They are repaired from another replica (ballast_repaired_blocks_total). Check the disk."
      - alert: BallastPoolNotScrubbed
        expr: ballast_scrub_unread_seconds > 1.5 * ballast_scrub_period_seconds and ballast_scrub_period_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} was not read whole in its time"
          description: "Its disk is too slow or too busy for volumes.scrub_days, or part of a map can't be read: see the node's log."
      - alert: BallastPoolNearlyFull
        expr: ballast_pool_free_bytes / ballast_pool_capacity_bytes < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.shard }} of {{ $labels.instance }} is nearly full"
          description: "When it is full, programs that write anything new stand still, and get errors after some minutes. Delete volumes, or trim (fstrim) the file systems on them."
      - alert: BallastWritesSlow
        expr: histogram_quantile(0.99, sum by (le, job, instance) (rate(ballast_command_seconds_bucket{operation="write"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One write in a hundred through {{ $labels.instance }} takes longer than 100 ms"
          description: "ballast_stage_seconds of the leading nodes tells where the time goes."
