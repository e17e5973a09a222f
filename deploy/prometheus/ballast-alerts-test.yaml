# What each rule must say, and when it must be silent: `promtool test rules`, run by the daemon's
# tests.
rule_files: [ballast-docs.yaml, ballast-alerts.yaml]
group_eval_order: [ballast-docs, ballast, ballast-records]
evaluation_interval: 1m
tests:
  - name: the whole cluster is gone, and another one is well
    interval: 1m
    input_series:
      - {series: 'up{job="a", instance="n1"}', values: '1x10 0x1500'}
      - {series: 'up{job="a", instance="n2"}', values: '1x10 0x1500'}
      - {series: 'up{job="b", instance="n3"}', values: '1x1510'}
      - {series: 'up{job="other", instance="x"}', values: '0x1510'}
      - {series: 'ballast_node_ready{job="a", instance="n1", shard="0"}', values: '1x10'}
      - {series: 'ballast_node_ready{job="a", instance="n2", shard="0"}', values: '1x10'}
      - {series: 'ballast_node_ready{job="b", instance="n3", shard="0"}', values: '1x1510'}
    alert_rule_test:
      - {eval_time: 10m, alertname: BallastClusterDown}
      - eval_time: 20m
        alertname: BallastClusterDown
        exp_alerts: &cluster-down
          - exp_labels: {severity: critical, job: a}
            exp_annotations:
              summary: "No storage node of a responds, so all I/O is stalled"
              description: "The nodes are down, or Prometheus cannot reach their port 7432. Start the nodes. I/O resumes as soon as a majority is running."
              runbook: "docs/guide/trouble.md#no-answer-at-all-ballastclusterdown"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#no-answer-at-all-ballastclusterdown"
      - {eval_time: 25h, alertname: BallastClusterDown, exp_alerts: *cluster-down}
  - name: one node of three is gone
    interval: 1m
    input_series:
      - {series: 'up{job="a", instance="n1"}', values: '1x10 0x20'}
      - {series: 'up{job="a", instance="n2"}', values: '1x30'}
      - {series: 'ballast_node_ready{job="a", instance="n1", shard="0"}', values: '1x10'}
      - {series: 'ballast_node_ready{job="a", instance="n2", shard="0"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: BallastClusterDown}
      - eval_time: 20m
        alertname: BallastNodeDown
        exp_alerts: &node-down
          - exp_labels: {severity: warning, job: a, instance: n1}
            exp_annotations:
              summary: "Storage node n1 is unreachable"
              description: "Volumes with a replica on this node have one replica fewer, and volumes with no other replica are unavailable. Start the node."
              runbook: "docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
  - name: a node is down for maintenance, and stays down after it
    interval: 1m
    input_series:
      - {series: 'up{job="a", instance="n1"}', values: '1x10 0x30'}
      - {series: 'ballast_node_ready{job="a", instance="n1", shard="0"}', values: '1x10'}
      - {series: 'ballast_node_info{job="a", instance="n1", shard="0", name="one"}', values: '1x10'}
      - {series: 'ballast_peer_maintenance{job="a", instance="n2", shard="0", peer="one"}', values: '0x10 1x15 0x14'}
      - {series: 'ballast_peer_link_up{job="a", instance="n2", shard="0", peer="one"}', values: '1x10 0x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: BallastNodeDown}
      - {eval_time: 20m, alertname: BallastPeerLinkDown}
      - {eval_time: 35m, alertname: BallastNodeDown, exp_alerts: *node-down}
  - name: a volume's leader is followed by nobody
    interval: 1m
    input_series:
      - {series: 'ballast_raft_leader{job="a", volume="db", instance="n1", shard="0"}', values: '1x5 0x20'}
      # Another cluster has a volume of that name.
      - {series: 'ballast_raft_leader{job="b", volume="db", instance="n9", shard="0"}', values: '1x25'}
      - {series: 'ballast_raft_leader{job="a", volume="web", instance="n1", shard="0"}', values: '0x25'}
      - {series: 'ballast_raft_leader{job="a", volume="web", instance="n2", shard="0"}', values: '1x25'}
    alert_rule_test:
      - {eval_time: 5m, alertname: BallastVolumeWithoutLeader}
      - eval_time: 15m
        alertname: BallastVolumeWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: a, volume: db}
            exp_annotations:
              summary: "Volume db has no leader, so I/O is stalled"
              description: "A majority of the volume's replicas must be running and connected. Start the replicas' nodes, and check the network between them."
              runbook: "docs/guide/trouble.md#volume-unavailable-ballastvolumewithoutleader"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#volume-unavailable-ballastvolumewithoutleader"
  - name: the only copy of a volume is gone with its node, and comes back
    interval: 1m
    input_series:
      - {series: 'ballast_node_ready{job="a", instance="n1", shard="0"}', values: '1x10 stale _x18 1x10'}
      - {series: 'ballast_node_ready{job="a", instance="n2", shard="0"}', values: '1x40'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="db"}', values: '1x10 stale _x18 1x10'}
      # It has another replica.
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="web"}', values: '1x10 stale _x18 1x10'}
      - {series: 'ballast_raft_leader{job="a", instance="n2", shard="0", volume="web"}', values: '0x40'}
      # Deleted before the node went, and while it was away.
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="before"}', values: '1x8 stale'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="since"}', values: '1x10 stale'}
      - {series: 'ballast_raft_leader{job="a", instance="n2", shard="0", volume="since"}', values: '1x15 stale'}
      # A cluster that is gone as a whole.
      - {series: 'ballast_node_ready{job="b", instance="n9", shard="0"}', values: '1x10 stale _x18 1x10'}
      - {series: 'ballast_raft_leader{job="b", instance="n9", shard="0", volume="db"}', values: '1x10 stale _x18 1x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: BallastVolumeGone}
      - {eval_time: 12m, alertname: BallastVolumeGone}
      - {eval_time: 31m, alertname: BallastVolumeGone}
      - eval_time: 25m
        alertname: BallastVolumeGone
        exp_alerts: &volume-gone
          - exp_labels: {severity: critical, job: a, volume: db}
            exp_annotations:
              summary: "No replica of volume db is running, so I/O is stalled"
              description: "Every node or pool with a replica of the volume is down. Find the nodes with `ballastctl volume show`, and start them."
              runbook: "docs/guide/trouble.md#volume-unavailable-ballastvolumegone"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#volume-unavailable-ballastvolumegone"
  - name: the only copy of a volume stays away, and is forgotten after a day
    interval: 1m
    input_series:
      - {series: 'ballast_node_ready{job="a", instance="n1", shard="0"}', values: '1x10 stale'}
      - {series: 'ballast_node_ready{job="a", instance="n2", shard="0"}', values: '1x1460'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="db"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 13m, alertname: BallastVolumeGone, exp_alerts: *volume-gone}
      - {eval_time: 24h5m, alertname: BallastVolumeGone, exp_alerts: *volume-gone}
      - {eval_time: 24h15m, alertname: BallastVolumeGone}
  - name: a pool is full for a while
    interval: 1m
    input_series:
      - {series: 'ballast_pool_full{job="a", instance="n1", shard="0"}', values: '0x4 1x20 0x5'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BallastPoolNotWritable}
      - {eval_time: 27m, alertname: BallastPoolNotWritable}
      - eval_time: 5m
        alertname: BallastPoolNotWritable
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "Pool 0 of n1 is full, so writes that allocate new blocks are stalled"
              description: "Delete volumes or snapshots, or run fstrim, and the writes resume. NVMe hosts, pods and mapped devices wait without a time limit. Other NBD clients get errors after four minutes (volumes.no_space_seconds). Reads continue, and so do overwrites of blocks that no snapshot holds."
              runbook: "docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
  - name: writes are held for a while
    interval: 1m
    input_series:
      - {series: 'ballast_writes_held{job="a", instance="n1", shard="0"}', values: '0x4 7x20 0x5'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BallastWritesHeld}
      - {eval_time: 27m, alertname: BallastWritesHeld}
      - eval_time: 5m
        alertname: BallastWritesHeld
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "Volumes led by n1 have writes waiting for space"
              description: "One of the volumes' pools is full, or the volumes have used up their share of the pool's remaining space. Find the pool with `ballastctl pool list`. Delete volumes or snapshots, or run fstrim."
              runbook: "docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#pool-full-writes-wait-ballastpoolnotwritable-ballastwritesheld"
  - name: hosts get errors, and those of a namesake in another cluster none
    interval: 1m
    input_series:
      - {series: 'ballast_volume_errors_total{job="a", instance="n1", shard="0", volume="db", operation="write"}', values: '0x4 1+1x10 11x15'}
      - {series: 'ballast_volume_errors_total{job="b", instance="n9", shard="0", volume="db", operation="write"}', values: '3x30'}
    alert_rule_test:
      - {eval_time: 6m, alertname: BallastHostErrors}
      - {eval_time: 25m, alertname: BallastHostErrors}
      - eval_time: 10m
        alertname: BallastHostErrors
        exp_alerts:
          - exp_labels: {severity: critical, job: a, volume: db}
            exp_annotations:
              summary: "Hosts of volume db get I/O errors"
              description: "The log of the node that serves the host gives the cause."
              runbook: "docs/guide/trouble.md#ballasthosterrors"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballasthosterrors"
  - name: replicas differ until the blocks are overwritten
    interval: 1m
    input_series:
      - {series: 'ballast_raft_differing_blocks{job="a", instance="n1", shard="0", volume="db"}', values: '0x4 2x20 0x5'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BallastReplicasDiffer}
      - {eval_time: 27m, alertname: BallastReplicasDiffer}
      - eval_time: 5m
        alertname: BallastReplicasDiffer
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0", volume: db}
            exp_annotations:
              summary: "The replica of db on n1 holds different data than another replica"
              description: "Ballast cannot tell which copy is correct, and does not repair the blocks. Keep the pools and logs of all the volume's nodes."
              runbook: "docs/guide/trouble.md#replicas-differ-ballastreplicasdiffer"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#replicas-differ-ballastreplicasdiffer"
  - name: no peer gives damaged blocks
    interval: 1m
    input_series:
      - {series: 'ballast_scrub_unmended_blocks{job="a", instance="n1", shard="0"}', values: '0x4 3x20 0x5'}
    alert_rule_test:
      - {eval_time: 19m, alertname: BallastBlocksNotMended}
      - {eval_time: 27m, alertname: BallastBlocksNotMended}
      - eval_time: 20m
        alertname: BallastBlocksNotMended
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "Pool 0 of n1 has damaged blocks that could not be repaired from another replica"
              description: "Start any nodes that are down, so that the blocks can be repaired. If no node has a good copy, the log lists the blocks."
              runbook: "docs/guide/trouble.md#blocks-damaged-ballastblocksnotmended"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#blocks-damaged-ballastblocksnotmended"
  - name: the start of a pool is not accepted
    interval: 1m
    input_series:
      - {series: 'ballast_node_ready{job="a", instance="n1", shard="0"}', values: '1x4 0x20 1x5'}
    alert_rule_test:
      - {eval_time: 6m, alertname: BallastNodeNotReady}
      - {eval_time: 27m, alertname: BallastNodeNotReady}
      - eval_time: 7m
        alertname: BallastNodeNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "Shard 0 of n1 is not serving"
              description: "The cluster has not accepted the shard's pool, the pool has failed, or the shard is hung. The node's log gives the cause."
              runbook: "docs/guide/trouble.md#a-node-or-pool-is-down"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#a-node-or-pool-is-down"
  - name: a further shard has ended
    interval: 1m
    input_series:
      - {series: 'ballast_shard_up{job="a", instance="n1", shard="1"}', values: '1x4 0x20 1x5'}
    alert_rule_test:
      - {eval_time: 6m, alertname: BallastNodeNotReady}
      - {eval_time: 27m, alertname: BallastNodeNotReady}
      - eval_time: 7m
        alertname: BallastNodeNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "1"}
            exp_annotations:
              summary: "Shard 1 of n1 is not serving"
              description: "The cluster has not accepted the shard's pool, the pool has failed, or the shard is hung. The node's log gives the cause."
              runbook: "docs/guide/trouble.md#a-node-or-pool-is-down"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#a-node-or-pool-is-down"
  - name: a link is cut
    interval: 1m
    input_series:
      - {series: 'ballast_peer_link_up{job="a", instance="n1", shard="0", peer="n2"}', values: '1x4 0x20 1x5'}
    alert_rule_test:
      - {eval_time: 6m, alertname: BallastPeerLinkDown}
      - {eval_time: 27m, alertname: BallastPeerLinkDown}
      - eval_time: 7m
        alertname: BallastPeerLinkDown
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0", peer: n2}
            exp_annotations:
              summary: "n1 cannot reach shard 0 of n2"
              description: "The peer or the shard is down, or the network between the two nodes has failed. Volumes with replicas on both nodes have one replica fewer."
              runbook: "docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#node-down-ballastnodedown-ballastpeerlinkdown"
  - name: a damaged last write waits for a node
    interval: 1m
    input_series:
      - {series: 'ballast_write_in_doubt{job="a", instance="n1", shard="0", volume="db", name="n1", peer="n2"}', values: '1x5 stale'}
    alert_rule_test:
      - {eval_time: 1m, alertname: BallastWriteInDoubt}
      - {eval_time: 7m, alertname: BallastWriteInDoubt}
      - eval_time: 2m
        alertname: BallastWriteInDoubt
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0", volume: db, name: n1, peer: n2}
            exp_annotations:
              summary: "Volume db is waiting for n2, because the last write is damaged on n1"
              description: "Start n2. If you cannot, discard the write with `ballastctl pool accept-loss --node n1 --reason TEXT`. The write may have been acknowledged to a host."
              runbook: "docs/guide/trouble.md#write-in-doubt-ballastwriteindoubt"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#write-in-doubt-ballastwriteindoubt"
  - name: a recovered volume waits for a survivor, and a replica for a page of its map
    interval: 1m
    input_series:
      - {series: 'ballast_survivor_awaited{job="a", instance="n1", shard="0", volume="db", peer="n2"}', values: '1x5 stale'}
      - {series: 'ballast_map_unreadable{job="a", instance="n1", shard="0", volume="db", name="n1"}', values: '1x5 stale'}
    alert_rule_test:
      - {eval_time: 1m, alertname: BallastSurvivorAwaited}
      - {eval_time: 7m, alertname: BallastMapUnreadable}
      - eval_time: 2m
        alertname: BallastSurvivorAwaited
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0", volume: db, peer: n2}
            exp_annotations:
              summary: "Recovered volume db is waiting for n2, which may have newer data"
              description: "Start n2. If the node's disk is lost, run `ballastctl pool replace --node n2 --force --reason TEXT`. The volume then continues, and loses any writes that only this node had."
              runbook: "docs/guide/trouble.md#survivor-awaited-ballastsurvivorawaited"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#survivor-awaited-ballastsurvivorawaited"
      - eval_time: 2m
        alertname: BallastMapUnreadable
        exp_alerts:
          - exp_labels: {severity: critical, job: a, instance: n1, shard: "0", volume: db, name: n1}
            exp_annotations:
              summary: "The replica of db on n1 cannot start, because a page of its extent map gives an I/O error"
              description: "Check the disk and the cable, and start the nodes of any other replicas. If neither helps, run `ballastctl pool accept-loss --node n1 --reason TEXT`. The replica then loses the blocks mapped by the page."
              runbook: "docs/guide/trouble.md#map-unreadable-ballastmapunreadable"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#map-unreadable-ballastmapunreadable"
  - name: a replica stays suspect
    interval: 1m
    input_series:
      - {series: 'ballast_suspect_replicas{job="a", instance="n1", shard="0"}', values: '0x4 1x20 0x5'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BallastReplicaSuspect}
      - {eval_time: 27m, alertname: BallastReplicaSuspect}
      - eval_time: 15m
        alertname: BallastReplicaSuspect
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "n1 has replicas that may have lost acknowledged writes"
              description: "Such replicas normally catch up automatically once a leader of a newer term is elected. Otherwise, the node's log says what is missing. A volume's replica is replaced once the other replicas are in sync. For a replica of the cluster group, run `ballastctl pool replace`. For a volume's only replica, run `ballastd recover`."
              runbook: "docs/guide/trouble.md#ballastreplicasuspect"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastreplicasuspect"
  - name: a replica lags
    interval: 1m
    input_series:
      - {series: 'ballast_raft_follower_lag_entries{job="a", instance="n1", shard="0", volume="db", peer="n2"}', values: '10000x4 10001x20 10000x5'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BallastReplicaLags}
      - {eval_time: 27m, alertname: BallastReplicaLags}
      - eval_time: 10m
        alertname: BallastReplicaLags
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0", volume: db, peer: n2}
            exp_annotations:
              summary: "The replica of db on n2 is lagging behind the leader"
              description: "The replica's disk or network is too slow, or the replica is catching up after an outage."
              runbook: "docs/guide/trouble.md#volume-degraded-ballastreplicalags"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#volume-degraded-ballastreplicalags"
  - name: a damaged block is told for an hour
    interval: 1m
    input_series:
      - {series: 'ballast_damaged_blocks_total{job="a", instance="n1", shard="0"}', values: '0x4 1x70'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BallastDamagedBlocks}
      - {eval_time: 70m, alertname: BallastDamagedBlocks}
      - eval_time: 60m
        alertname: BallastDamagedBlocks
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "The disk of pool 0 of n1 returned damaged blocks"
              description: "Ballast repairs such blocks from another replica (see ballast_repaired_blocks_total). Check the disk."
              runbook: "docs/guide/trouble.md#ballastdamagedblocks"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastdamagedblocks"
  - name: a scrub is overdue
    interval: 1m
    input_series:
      - {series: 'ballast_scrub_unread_seconds{job="a", instance="n1", shard="0"}', values: '1500x4 1501x20 1500x5'}
      - {series: 'ballast_scrub_period_seconds{job="a", instance="n1", shard="0"}', values: '1000x30'}
      # Scrubbing is off here.
      - {series: 'ballast_scrub_unread_seconds{job="a", instance="n2", shard="0"}', values: '9000x30'}
      - {series: 'ballast_scrub_period_seconds{job="a", instance="n2", shard="0"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BallastPoolNotScrubbed}
      - {eval_time: 27m, alertname: BallastPoolNotScrubbed}
      - eval_time: 5m
        alertname: BallastPoolNotScrubbed
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "Pool 0 of n1 was not scrubbed in time"
              description: "The disk is too slow or too busy to finish a scrub within volumes.scrub_days, or part of an extent map is unreadable. See the node's log."
              runbook: "docs/guide/trouble.md#ballastpoolnotscrubbed"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastpoolnotscrubbed"
  - name: a pool is nearly full
    interval: 1m
    input_series:
      - {series: 'ballast_pool_free_bytes{job="a", instance="n1", shard="0"}', values: '16x4 14x20 16x5'}
      - {series: 'ballast_pool_capacity_bytes{job="a", instance="n1", shard="0"}', values: '100x30'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BallastPoolNearlyFull}
      - {eval_time: 27m, alertname: BallastPoolNearlyFull}
      - eval_time: 15m
        alertname: BallastPoolNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "0"}
            exp_annotations:
              summary: "Pool 0 of n1 is nearly full"
              description: "Once the pool is full, writes that allocate new blocks stall, and fail for some NBD clients. Delete volumes or snapshots, or run fstrim."
              runbook: "docs/guide/trouble.md#pool-nearly-full-ballastpoolnearlyfull"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#pool-nearly-full-ballastpoolnearlyfull"
  - name: all nodes tell of the same trouble with backups
    interval: 1m
    input_series:
      - {series: 'ballast_backups_overdue{job="a", instance="n1", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_backups_overdue{job="a", instance="n2", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_backups_damaged{job="a", instance="n1", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_restore_tests_failed{job="a", instance="n1", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_standbys_behind{job="a", instance="n1", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_series_taken_over{job="a", instance="n1", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_takeovers_waiting{job="a", instance="n1", shard="0"}', values: '0 1x9'}
      - {series: 'ballast_schedules_failing{job="a", instance="n1", shard="0"}', values: '0 1x9'}
    alert_rule_test:
      - {eval_time: 5m, alertname: BallastBackupOverdue}
      - eval_time: 7m
        alertname: BallastBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A scheduled backup is overdue"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#backup-overdue-job-waits-ballastbackupoverdue"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#backup-overdue-job-waits-ballastbackupoverdue"
      - {eval_time: 5m, alertname: BallastBackupDamaged}
      - eval_time: 7m
        alertname: BallastBackupDamaged
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "Some backups may be incomplete or damaged"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#backup-damaged-ballastbackupdamaged"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#backup-damaged-ballastbackupdamaged"
      - {eval_time: 5m, alertname: BallastRestoreTestFailed}
      - eval_time: 7m
        alertname: BallastRestoreTestFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A restore test has failed"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#restore-test-failed-ballastrestoretestfailed"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#restore-test-failed-ballastrestoretestfailed"
      - {eval_time: 5m, alertname: BallastScheduleFailing}
      - eval_time: 7m
        alertname: BallastScheduleFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A schedule has skipped a volume"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#schedule-failing-ballastschedulefailing"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#schedule-failing-ballastschedulefailing"
      - {eval_time: 5m, alertname: BallastStandbyBehind}
      - eval_time: 7m
        alertname: BallastStandbyBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A standby volume is out of date, or cannot apply the newest backup"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#standby-behind-ballaststandbybehind"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#standby-behind-ballaststandbybehind"
      - {eval_time: 5m, alertname: BallastSeriesTakenOver}
      - eval_time: 7m
        alertname: BallastSeriesTakenOver
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A volume is not being backed up, because its standby was promoted"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#series-taken-over-ballastseriestakenover"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#series-taken-over-ballastseriestakenover"
      - {eval_time: 5m, alertname: BallastTakeoverWaits}
      - eval_time: 7m
        alertname: BallastTakeoverWaits
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "A volume was promoted by force, and has not been backed up since"
              description: "Run `ballastctl status`, which names the affected volumes and the remedy."
              runbook: "docs/guide/trouble.md#takeover-waits-ballasttakeoverwaits"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#takeover-waits-ballasttakeoverwaits"
  - name: a disk is marked as failing
    interval: 1m
    input_series:
      - {series: 'ballast_pool_disk_failing{job="a", instance="n1", shard="1"}', values: '0 1'}
    alert_rule_test:
      - {eval_time: 0m, alertname: BallastDiskFailing}
      - eval_time: 1m
        alertname: BallastDiskFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1, shard: "1"}
            exp_annotations:
              summary: "The disk of pool 1 of n1 is failing"
              description: "Reads have failed in several places on the disk. Check the disk, and replace it."
              runbook: "docs/guide/trouble.md#disk-failing-ballastdiskfailing"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#disk-failing-ballastdiskfailing"
  - name: a rebuild runs out of space again and again
    interval: 1m
    input_series:
      - {series: 'ballast_raft_cramped{job="a", instance="n3", shard="0", volume="db"}', values: '1 1 0 1 1 0 1 1'}
    alert_rule_test:
      - {eval_time: 4m, alertname: BallastReplicaCramped}
      - eval_time: 7m
        alertname: BallastReplicaCramped
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n3, shard: "0", volume: db}
            exp_annotations:
              summary: "The replica of db on n3 cannot be rebuilt, because the pool has no space"
              description: "Delete or trim volumes on the replica's pool, or enlarge or replace the pool."
              runbook: "docs/guide/trouble.md#rebuild-stalled-ballastreplicacramped"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#rebuild-stalled-ballastreplicacramped"
  - name: writes are slow through one node, only reads through another
    interval: 1m
    input_series:
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n1", shard="0", operation="write", le="0.1"}', values: '0+950x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n1", shard="0", operation="write", le="1"}', values: '0+1000x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n1", shard="0", operation="write", le="+Inf"}', values: '0+1000x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n2", shard="0", operation="write", le="0.1"}', values: '0+995x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n2", shard="0", operation="write", le="1"}', values: '0+1000x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n2", shard="0", operation="write", le="+Inf"}', values: '0+1000x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n2", shard="0", operation="read", le="0.1"}', values: '0+0x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n2", shard="0", operation="read", le="1"}', values: '0+1000x20'}
      - {series: 'ballast_command_seconds_bucket{job="a", instance="n2", shard="0", operation="read", le="+Inf"}', values: '0+1000x20'}
    alert_rule_test:
      - {eval_time: 9m, alertname: BallastWritesSlow}
      - eval_time: 15m
        alertname: BallastWritesSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: n1}
            exp_annotations:
              summary: "More than 1% of the writes through n1 take longer than 100 ms"
              description: "Check ballast_stage_seconds on the leaders to see which stage is slow."
              runbook: "docs/guide/trouble.md#ballastwritesslow"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastwritesslow"
  - name: a volume lacks a replica, in one cluster because of maintenance
    interval: 1m
    input_series:
      - {series: 'ballast_volume_replicas_not_in_sync{job="a", instance="n1", shard="0", volume="db"}', values: '1x70'}
      - {series: 'ballast_volume_replicas_not_in_sync{job="a", instance="n1", shard="0", volume="logs"}', values: '0x70'}
      - {series: 'ballast_volume_replicas_not_in_sync{job="b", instance="n1", shard="0", volume="db"}', values: '1x70'}
      - {series: 'ballast_peer_maintenance{job="b", instance="n1", shard="0", peer="n2"}', values: '1x70'}
    alert_rule_test:
      - {eval_time: 59m, alertname: BallastVolumesDegraded}
      - eval_time: 65m
        alertname: BallastVolumesDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: a}
            exp_annotations:
              summary: "Volumes have been degraded for an hour (currently 1)"
              description: "`ballastctl status` names the volumes, and `ballastctl plan` shows what their repair is waiting for."
              runbook: "docs/guide/trouble.md#volume-degraded-ballastvolumesdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#volume-degraded-ballastvolumesdegraded"
  - name: one volume is at its limit, and another only now and then
    interval: 1m
    input_series:
      - {series: 'ballast_volume_throttled_seconds_total{job="a", instance="n1", shard="0", volume="db", limit="iops"}', values: '0+55x40'}
      - {series: 'ballast_volume_throttled_seconds_total{job="a", instance="n1", shard="0", volume="logs", limit="iops"}', values: '0+10x40'}
    alert_rule_test:
      - {eval_time: 29m, alertname: BallastVolumeThrottled}
      - eval_time: 38m
        alertname: BallastVolumeThrottled
        exp_alerts:
          - exp_labels: {severity: warning, job: a, volume: db, limit: iops}
            exp_annotations:
              summary: "Volume db is throttled by its iops limit most of the time"
              description: "To raise the limit, give the volume's claim another VolumeAttributesClass, or use `ballastctl volume set`."
              runbook: "docs/guide/trouble.md#ballastvolumethrottled"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastvolumethrottled"
  - name: a key is missing while the leader changes and a node restarts
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="key-missing", severity="degraded"}', values: '1x9 stale _ 1x13 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="key-missing", severity="degraded"}', values: '0+60x9 stale _ 0+60x13 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="key-missing", severity="degraded"}', values: '1x25 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="key-missing", severity="degraded"}', values: '0+60x25 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="nodes-open", severity="open"}', values: '1x30'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="nodes-open", severity="open"}', values: '0+60x30'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="plain-text", severity="ok"}', values: '1x30'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="plain-text", severity="ok"}', values: '0+60x30'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="(cluster group)"}', values: '1x9 stale _ 0x7 1x10'}
      - {series: 'ballast_raft_leader{job="a", instance="n2", shard="0", volume="(cluster group)"}', values: '0x10 1x8 0x10'}
    alert_rule_test:
      - {eval_time: 15m, alertname: BallastClusterDegraded}
      - eval_time: 16m
        alertname: BallastClusterDegraded
        exp_alerts: &key-missing
          - exp_labels: {severity: warning, job: a, reason: key-missing}
            exp_annotations:
              summary: "The status of a is degraded: key-missing (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#key-missing"
      - {eval_time: 21m, alertname: BallastClusterDegraded, exp_alerts: *key-missing}
      - {eval_time: 21m, alertname: BallastClusterUnavailable}
      - {eval_time: 21m, alertname: BallastCertificateNotRenewed}
      - {eval_time: 26m, alertname: BallastClusterDegraded}
  - name: every node reports unavailable volumes, and only one knows of its ended shard
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="volume-unavailable", severity="unavailable"}', values: '3x20 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="volume-unavailable", severity="unavailable"}', values: '0+60x20 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="volume-unavailable", severity="unavailable"}', values: '3x20 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="volume-unavailable", severity="unavailable"}', values: '0+60x20 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="shard-ended", severity="degraded"}', values: '1x20'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="shard-ended", severity="degraded"}', values: '0+60x20'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="(cluster group)"}', values: '1x25'}
    alert_rule_test:
      - {eval_time: 1m, alertname: BallastClusterUnavailable}
      - eval_time: 2m
        alertname: BallastClusterUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, job: a, reason: volume-unavailable}
            exp_annotations:
              summary: "The status of a is unavailable: volume-unavailable (currently 3)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#volume-unavailable"
      - eval_time: 16m
        alertname: BallastClusterDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: a, reason: shard-ended}
            exp_annotations:
              summary: "The status of a is degraded: shard-ended (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#shard-ended"
      - {eval_time: 21m, alertname: BallastClusterUnavailable}
  - name: a node is cut off and another is rejected, in a cluster that holds one election
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="no-quorum", severity="unavailable"}', values: '1x25'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="no-quorum", severity="unavailable"}', values: '0+60x25'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="volume-unavailable", severity="unavailable"}', values: '9x25'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="volume-unavailable", severity="unavailable"}', values: '0+60x25'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="node-down", severity="degraded"}', values: '4x25'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="node-down", severity="degraded"}', values: '0+60x25'}
      - {series: 'ballast_status_reasons{job="a", instance="n3", reason="node-refused", severity="unavailable"}', values: '1x25'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n3", reason="node-refused", severity="unavailable"}', values: '0+60x25'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="(cluster group)"}', values: '1x19 0 1x4'}
    alert_rule_test:
      - {eval_time: 5m, alertname: BallastClusterUnavailable}
      - {eval_time: 21m, alertname: BallastClusterUnavailable}
      - {eval_time: 22m, alertname: BallastClusterUnavailable}
      - eval_time: 16m
        alertname: BallastClusterDegraded
        exp_alerts: &excluded
          - exp_labels: {severity: warning, job: a, reason: no-quorum}
            exp_annotations:
              summary: "The status of a is degraded: no-quorum (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#no-quorum"
          - exp_labels: {severity: warning, job: a, reason: node-refused}
            exp_annotations:
              summary: "The status of a is degraded: node-refused (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#node-refused"
      - {eval_time: 21m, alertname: BallastClusterDegraded, exp_alerts: *excluded}
  - name: the quorum is lost, and another cluster has one
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="no-quorum", severity="unavailable"}', values: '_x5 1x10'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="no-quorum", severity="unavailable"}', values: '_x5 0+60x10'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="(cluster group)"}', values: '1x4 0x10'}
      - {series: 'ballast_raft_leader{job="b", instance="n9", shard="0", volume="(cluster group)"}', values: '1x15'}
    alert_rule_test:
      - {eval_time: 6m, alertname: BallastClusterUnavailable}
      - eval_time: 9m
        alertname: BallastClusterUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, job: a, reason: no-quorum}
            exp_annotations:
              summary: "The status of a is unavailable: no-quorum (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#no-quorum"
  - name: a rolling update has a node down and a volume in an election at every poll
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="node-down", severity="degraded"}', values: '1x40'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="node-down", severity="degraded"}', values: '110x40'}
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="volume-degraded", severity="degraded"}', values: '300x40'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="volume-degraded", severity="degraded"}', values: '220x40'}
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="volume-unavailable", severity="unavailable"}', values: '1x40'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="volume-unavailable", severity="unavailable"}', values: '0x40'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="(cluster group)"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 40m, alertname: BallastClusterDegraded}
      - {eval_time: 40m, alertname: BallastClusterUnavailable}
  - name: maintenance hides only a node's absence, and the node stays down after it
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="node-down", severity="degraded"}', values: '1x40'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="node-down", severity="degraded"}', values: '0+60x40'}
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="volume-degraded", severity="degraded"}', values: '7x32 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="volume-degraded", severity="degraded"}', values: '0+60x32 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="key-missing", severity="degraded"}', values: '1x25 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="key-missing", severity="degraded"}', values: '0+60x25 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="writes-wait", severity="unavailable"}', values: '1x25 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="writes-wait", severity="unavailable"}', values: '0+60x25 stale'}
      - {series: 'ballast_peer_maintenance{job="a", instance="n1", shard="0", peer="two"}', values: '1x30 0x9'}
      - {series: 'ballast_raft_leader{job="a", instance="n1", shard="0", volume="(cluster group)"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: BallastClusterDegraded, exp_alerts: *key-missing}
      - eval_time: 20m
        alertname: BallastClusterUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, job: a, reason: writes-wait}
            exp_annotations:
              summary: "The status of a is unavailable: writes-wait (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#writes-wait"
      - {eval_time: 32m, alertname: BallastClusterDegraded}
      - eval_time: 38m
        alertname: BallastClusterDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: a, reason: node-down}
            exp_annotations:
              summary: "The status of a is degraded: node-down (currently 1)"
              description: "Run `ballastctl status`, which names what is affected and the remedy. If the reason is not listed, ask the nodes that export it in ballast_status_reasons."
              runbook: "docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#ballastclusterunavailable-ballastclusterdegraded"
              remedy_url: "https://git.example/ballast/docs/guide/trouble.md#node-down"
  - name: a certificate is renewed late
    interval: 1m
    input_series:
      - {series: 'ballast_status_reasons{job="a", instance="n1", reason="certificate-expires", severity="ok"}', values: '2x20 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n1", reason="certificate-expires", severity="ok"}', values: '0+60x20 stale'}
      - {series: 'ballast_status_reasons{job="a", instance="n2", reason="certificate-expires", severity="ok"}', values: '2x20 stale'}
      - {series: 'ballast_status_reason_seconds{job="a", instance="n2", reason="certificate-expires", severity="ok"}', values: '0+60x20 stale'}
    alert_rule_test:
      - {eval_time: 14m, alertname: BallastCertificateNotRenewed}
      - eval_time: 15m
        alertname: BallastCertificateNotRenewed
        exp_alerts:
          - exp_labels: {severity: warning, job: a, reason: certificate-expires}
            exp_annotations:
              summary: "A certificate of a needs renewal: certificate-expires (currently 2)"
              description: "Run `ballastctl status`, which names the certificate. Renew it, or on Kubernetes read the operator's log."
              runbook: "docs/guide/trouble.md#certificate-expires-certificate-unusable"
              runbook_url: "https://git.example/ballast/docs/guide/trouble.md#certificate-expires-certificate-unusable"
      - {eval_time: 20m, alertname: BallastClusterDegraded}
      - {eval_time: 21m, alertname: BallastCertificateNotRenewed}
