# promtool test rules node/packaging/prometheus/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="quipu", instance="a"}', values: "1 1 0 0 0 0 0 0"}
      - {series: 'quipu_ready{instance="b", failing="lag"}', values: "0x10"}
      - {series: 'quipu_ready{instance="a", failing=""}', values: "1x10"}
    alert_rule_test:
      - {eval_time: 1m, alertname: QuipuNodeDown}
      - eval_time: 5m
        alertname: QuipuNodeDown
        exp_alerts:
          - exp_labels: {job: quipu, instance: a, severity: critical}
            exp_annotations: {summary: a is unreachable}
      - eval_time: 5m
        alertname: QuipuNotReady
        exp_alerts:
          - exp_labels: {instance: b, failing: lag, severity: critical}
            exp_annotations: {summary: "b is not ready: lag"}
  # One node counts fewer voters than a quorum, and another just enough.
  - interval: 1m
    input_series:
      - {series: 'quipu_signing_voters{instance="a"}', values: "4 2x5"}
      - {series: 'quipu_signing_voters{instance="b"}', values: "3x6"}
      - {series: 'quipu_quorum_voters{instance="a"}', values: "3x6"}
      - {series: 'quipu_quorum_voters{instance="b"}', values: "3x6"}
    alert_rule_test:
      - eval_time: 3m
        alertname: QuipuNoQuorum
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: "a counts only 2 voters that can sign, so nothing commits"}
  # One node is stalled with pending transactions; another is idle because no client writes.
  - interval: 1m
    input_series:
      - {series: 'quipu_queue_transactions{instance="a", queue="door"}', values: "0x15"}
      - {series: 'quipu_queue_transactions{instance="a", queue="replica"}', values: "7x15"}
      - {series: 'quipu_executed_height{instance="a"}', values: "100x15"}
      - {series: 'quipu_queue_transactions{instance="b", queue="replica"}', values: "0x15"}
      - {series: 'quipu_executed_height{instance="b"}', values: "5000x15"}
    alert_rule_test:
      - eval_time: 10m
        alertname: QuipuStandsStill
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: transactions are pending at a but no block is being executed}
      - eval_time: 10m
        alertname: QuipuFallsBehind
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a is more than 1000 blocks behind}
  # The ledger makes 100 blocks a second, and each node is scraped once a minute, at its own moment. "a" and "b" keep
  # up, "stuck" stops after a minute, "slow" executes half as fast, and "late" stays 80 seconds behind.
  - interval: 30s
    input_series:
      - series: 'quipu_executed_height{instance="a"}'
        values: "9000 _ 15000 _ 21000 _ 27000 _ 33000 _ 39000 _ 45000 _ 51000 _ 57000"
      - series: 'quipu_executed_height{instance="b"}'
        values: "_ 12000 _ 18000 _ 24000 _ 30000 _ 36000 _ 42000 _ 48000 _ 54000 _"
      - series: 'quipu_executed_height{instance="stuck"}'
        values: "9000 _ 15000 _ 15000 _ 15000 _ 15000 _ 15000 _ 15000 _ 15000 _ 15000"
      - series: 'quipu_executed_height{instance="slow"}'
        values: "_ 10500 _ 13500 _ 16500 _ 19500 _ 22500 _ 25500 _ 28500 _ 31500 _"
      - series: 'quipu_executed_height{instance="late"}'
        values: "1000 _ 7000 _ 13000 _ 19000 _ 25000 _ 31000 _ 37000 _ 43000 _ 49000"
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuFallsBehind
        exp_alerts:
          - exp_labels: {instance: stuck, severity: warning}
            exp_annotations: {summary: stuck is more than 1000 blocks behind}
          - exp_labels: {instance: slow, severity: warning}
            exp_annotations: {summary: slow is more than 1000 blocks behind}
          - exp_labels: {instance: late, severity: warning}
            exp_annotations: {summary: late is more than 1000 blocks behind}
  # Both nodes keep up with a job that makes 5,000 blocks every minute, always between their scrapes. "c" is a node
  # of another ledger.
  - interval: 30s
    input_series:
      - series: 'quipu_executed_height{instance="a"}'
        values: "_ 0 _ 5000 _ 10000 _ 15000 _ 20000 _ 25000 _ 30000 _ 35000 _"
      - series: 'quipu_executed_height{instance="b"}'
        values: "0 _ 5000 _ 10000 _ 15000 _ 20000 _ 25000 _ 30000 _ 35000 _ 40000"
      - series: 'quipu_executed_height{instance="c", ledger="idle"}'
        values: "7+0x16"
    alert_rule_test:
      - {eval_time: 8m, alertname: QuipuFallsBehind}
  # One disk fills at 1 GiB a day and has 2 GiB left above the minimum; the other has space for years.
  - interval: 5m
    input_series:
      - {series: 'quipu_disk_free_bytes{instance="a"}', values: "2415919104-3728270x120"}
      - {series: 'quipu_disk_free_bytes{instance="b"}', values: "800000000000-3728270x120"}
      - {series: 'quipu_disk_floor_bytes{instance="a"}', values: "268435456x120"}
      - {series: 'quipu_disk_floor_bytes{instance="b"}', values: "268435456x120"}
    alert_rule_test:
      - {eval_time: 8h, alertname: QuipuDiskFull}
      - eval_time: 8h
        alertname: QuipuDiskFillsUp
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: the disk of a will be full within three days}
  # One link stays cut; the other only seems so for a moment, while its peer restarts.
  - interval: 1m
    input_series:
      - {series: 'quipu_peer_link_cut{instance="a", peer="c"}', values: "0 1x5"}
      - {series: 'quipu_peer_link_cut{instance="b", peer="d"}', values: "0 0 0 0 1 0"}
    alert_rule_test:
      - eval_time: 4m
        alertname: QuipuLinkCut
        exp_alerts:
          - exp_labels: {instance: a, peer: c, severity: warning}
            exp_annotations: {summary: "a does not reach c, but other nodes do"}
  # Each of these alerts fires for "a"; "b" is healthy or below the threshold.
  - interval: 1m
    input_series:
      - {series: 'quipu_has_leader{instance="a"}', values: "0x20"}
      - {series: 'quipu_has_leader{instance="b"}', values: "1x20"}
      - {series: 'quipu_leader_changes_total{instance="a"}', values: "0+1x20"}
      - {series: 'quipu_leader_changes_total{instance="b"}', values: "0 1 2 2x18"}
      - {series: 'quipu_peer_connected{instance="a", peer="c"}', values: "0x20"}
      - {series: 'quipu_peer_connected{instance="b", peer="c"}', values: "1x20"}
      - {series: 'quipu_peer_lost_packets_total{instance="a", peer="c"}', values: "0+10x20"}
      - {series: 'quipu_peer_sent_packets_total{instance="a", peer="c"}', values: "0+100x20"}
      - {series: 'quipu_peer_lost_packets_total{instance="b", peer="c"}', values: "0+1x20"}
      - {series: 'quipu_peer_sent_packets_total{instance="b", peer="c"}', values: "0+100x20"}
      - {series: 'quipu_committed_height{instance="a"}', values: "5000x20"}
      - {series: 'quipu_certified_height{instance="a"}', values: "3000x20"}
      - {series: 'quipu_committed_height{instance="b"}', values: "5000x20"}
      - {series: 'quipu_certified_height{instance="b"}', values: "4990x20"}
      # This network has no certificates.
      - {series: 'quipu_committed_height{instance="c"}', values: "5000x20"}
      - {series: 'quipu_certified_height{instance="c"}', values: "0x20"}
      - {series: 'quipu_disk_free_bytes{instance="a"}', values: "100x20"}
      - {series: 'quipu_disk_floor_bytes{instance="a"}', values: "200x20"}
      - {series: 'quipu_disk_free_bytes{instance="b"}', values: "300x20"}
      - {series: 'quipu_disk_floor_bytes{instance="b"}', values: "200x20"}
      - {series: 'quipu_disk_merge_bytes{instance="b"}', values: "50x20"}
      - {series: 'quipu_disk_free_bytes{instance="c"}', values: "300x20"}
      - {series: 'quipu_disk_floor_bytes{instance="c"}', values: "200x20"}
      - {series: 'quipu_disk_merge_bytes{instance="c"}', values: "51x20"}
      - {series: 'quipu_stage_busy_seconds_total{instance="a", stage="log"}', values: "0+20x20"}
      - {series: 'quipu_stage_batches_total{instance="a", stage="log"}', values: "0+100x20"}
      - {series: 'quipu_stage_busy_seconds_total{instance="b", stage="log"}', values: "0+1x20"}
      - {series: 'quipu_stage_batches_total{instance="b", stage="log"}', values: "0+100x20"}
      - {series: 'quipu_store_stalled{instance="a"}', values: "1x20"}
      - {series: 'quipu_store_stalled{instance="b"}', values: "0x20"}
      - {series: 'quipu_store_errors{instance="a"}', values: "1x20"}
      - {series: 'quipu_store_errors{instance="b"}', values: "0x20"}
      - {series: 'quipu_blocks_damaged_total{instance="a"}', values: "0x10 2x10"}
      - {series: 'quipu_blocks_damaged_total{instance="b"}', values: "3x20"}
      - {series: 'quipu_clock_ahead_seconds{instance="a"}', values: "-0.7x20"}
      - {series: 'quipu_clock_ahead_seconds{instance="b"}', values: "0.1x20"}
      - {series: 'quipu_chain_time_ahead_seconds{instance="a"}', values: "86400x20"}
      - {series: 'quipu_chain_time_ahead_seconds{instance="b"}', values: "2x20"}
      - {series: 'quipu_accused_nodes{instance="a"}', values: "1x20"}
      - {series: 'quipu_accused_nodes{instance="b"}', values: "0x20"}
      - {series: 'quipu_process_open_files{instance="a"}', values: "900x20"}
      - {series: 'quipu_process_max_files{instance="a"}', values: "1024x20"}
      - {series: 'quipu_process_open_files{instance="b"}', values: "900x20"}
      - {series: 'quipu_process_max_files{instance="b"}', values: "65536x20"}
    alert_rule_test:
      - eval_time: 18m
        alertname: QuipuNoLeader
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: a has no leader}
      - eval_time: 18m
        alertname: QuipuLeaderChangesOften
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a has seen frequent leader changes}
      - eval_time: 18m
        alertname: QuipuPeerMissing
        exp_alerts:
          - exp_labels: {instance: a, peer: c, severity: warning}
            exp_annotations: {summary: a is not connected to c}
      - eval_time: 18m
        alertname: QuipuPacketsLost
        exp_alerts:
          - exp_labels: {instance: a, peer: c, severity: warning}
            exp_annotations: {summary: a loses more than 5 % of its packets to c}
      - eval_time: 18m
        alertname: QuipuNotCertified
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a is not receiving certificates for committed blocks}
      - eval_time: 18m
        alertname: QuipuDiskFull
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: "the disk of a is full: the node accepts no blocks"}
      - eval_time: 18m
        alertname: QuipuDiskTooSmallForMerges
        exp_alerts:
          - exp_labels: {instance: c, severity: warning}
            exp_annotations: {summary: the store of c will soon lack the disk space for its merges}
      - eval_time: 18m
        alertname: QuipuDiskSlow
        exp_alerts:
          - exp_labels: {instance: a, stage: log, severity: warning}
            exp_annotations: {summary: synced writes at a take more than 0.1 s on average}
      - eval_time: 18m
        alertname: QuipuStoreStalled
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: the store of a is stalling writes}
      - eval_time: 18m
        alertname: QuipuStoreFails
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: the store of a reports errors}
      - eval_time: 18m
        alertname: QuipuBlocksDamaged
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a has found corrupt blocks on its disk}
      - eval_time: 18m
        alertname: QuipuClockWrong
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: the clock of a is 0.7 s off}
      - eval_time: 18m
        alertname: QuipuChainTimeAhead
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: the chain's time is 86400 s ahead of the clock of a}
      - eval_time: 18m
        alertname: QuipuNodeAccused
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: a has evidence that a node has misbehaved}
      - eval_time: 18m
        alertname: QuipuFilesRunOut
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a is close to its limit of open files}
  # The archive of a fails, that of b is too slow, and c is waiting to store a large incomplete segment.
  - interval: 1m
    input_series:
      - {series: 'quipu_archive_failing{instance="a"}', values: "1x20"}
      - {series: 'quipu_archive_lag_seconds{instance="a"}', values: "6600+60x20"}
      - {series: 'quipu_archive_failing{instance="b"}', values: "0x20"}
      - {series: 'quipu_archive_lag_seconds{instance="b"}', values: "7260+60x20"}
      - {series: 'quipu_archive_failing{instance="c"}', values: "0 1 0x18"}
      - {series: 'quipu_archive_lag_seconds{instance="c"}', values: "2400+60x20"}
      - {series: 'quipu_archive_reads_total{instance="a", result="failed"}', values: "0+2x20"}
      - {series: 'quipu_archive_reads_total{instance="c", result="failed"}', values: "3x20"}
      - {series: 'quipu_archive_reads_total{instance="c", result="fetched"}', values: "0+9x20"}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuipuArchiveLags}
      - eval_time: 6m
        alertname: QuipuArchiveLags
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a is not archiving its blocks}
          - exp_labels: {instance: b, severity: warning}
            exp_annotations: {summary: b is not archiving its blocks}
      - eval_time: 18m
        alertname: QuipuArchiveReadsFail
        exp_alerts:
          - exp_labels: {instance: a, result: failed, severity: warning}
            exp_annotations: {summary: a cannot read pruned blocks from its archive}
  # The pruner of a keeps failing, that of b failed once, and that of c fails again after each success.
  - interval: 1m
    input_series:
      - {series: 'quipu_task_failing{instance="a", task="pruner"}', values: "1x20"}
      - {series: 'quipu_task_failures_total{instance="a", task="pruner"}', values: "1+1x20"}
      - {series: 'quipu_task_failing{instance="b", task="pruner"}', values: "0x10 1 0x9"}
      - {series: 'quipu_task_failures_total{instance="b", task="pruner"}', values: "0x10 1x9"}
      - {series: 'quipu_task_failing{instance="c", task="pruner"}', values: "0x20"}
      - {series: 'quipu_task_failures_total{instance="c", task="pruner"}', values: "0+1x20"}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuipuTaskFails}
      - eval_time: 18m
        alertname: QuipuTaskFails
        exp_alerts:
          - exp_labels: {instance: a, task: pruner, severity: warning}
            exp_annotations: {summary: the task pruner of a keeps failing}
          - exp_labels: {instance: c, task: pruner, severity: warning}
            exp_annotations: {summary: the task pruner of c keeps failing}
  # Archive peer a has lasting trouble. Peer b repairs its segments in time, and found damage only long ago.
  - interval: 1m
    input_series:
      - {series: 'quipu_ring_under_replicated_segments{instance="a"}', values: "2x40"}
      - {series: 'quipu_ring_under_replicated_segments{instance="b"}', values: "9x20 0x20"}
      - {series: 'quipu_ring_failed_checks_total{instance="a"}', values: "0x10 1x30"}
      - {series: 'quipu_ring_failed_checks_total{instance="b"}', values: "4x40"}
      - {series: 'quipu_ring_free_bytes{instance="a"}', values: "4x40"}
      - {series: 'quipu_ring_used_bytes{instance="a"}', values: "96x40"}
      - {series: 'quipu_ring_free_bytes{instance="b"}', values: "6x40"}
      - {series: 'quipu_ring_used_bytes{instance="b"}', values: "94x40"}
      - {series: 'quipu_ring_unsaved_files{instance="a"}', values: "1x40"}
      - {series: 'quipu_ring_ledger_reachable{instance="b"}', values: "0x10 1x30"}
    alert_rule_test:
      - eval_time: 35m
        alertname: QuipuRingTaskFails
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: "a cannot follow the membership, or cannot write its files"}
      - {eval_time: 19m, alertname: QuipuRingUnderReplicated}
      - eval_time: 35m
        alertname: QuipuRingUnderReplicated
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: segments of a have too few copies}
      - eval_time: 35m
        alertname: QuipuRingDamage
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a has found a damaged copy}
      - eval_time: 35m
        alertname: QuipuRingPeerFull
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: a has little room for further segments}
  # On a, an intent and a move are stuck. On b, intents come and go during a long rebalancing. Shard c is idle.
  - interval: 1m
    input_series:
      - {series: 'quipu_intent_oldest_age_seconds{instance="a"}', values: "0+60x20"}
      - {series: 'quipu_intent_oldest_age_seconds{instance="b"}', values: "2x20"}
      - {series: 'quipu_shard_frozen_buckets{instance="a", namespace="default"}', values: "0 64x19"}
      - {series: 'quipu_shard_served_buckets{instance="a", namespace="default"}', values: "2048 1984x19"}
      - {series: 'quipu_shard_frozen_buckets{instance="b", namespace="default"}', values: "64x20"}
      - {series: 'quipu_shard_served_buckets{instance="b", namespace="default"}', values: "2048-64x20"}
      - {series: 'quipu_shard_frozen_buckets{instance="c", namespace="default"}', values: "0x20"}
      - {series: 'quipu_shard_served_buckets{instance="c", namespace="default"}', values: "2048x20"}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuipuIntentInDoubt}
      - eval_time: 6m
        alertname: QuipuIntentInDoubt
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: an intent has been in doubt at a for more than 5 minutes}
      - {eval_time: 8m, alertname: QuipuBucketsFrozen}
      - eval_time: 15m
        alertname: QuipuBucketsFrozen
        exp_alerts:
          - exp_labels: {instance: a, namespace: default, severity: critical}
            exp_annotations: {summary: buckets of default stay frozen at a}
  # Mirror a is stuck, b catches up after a short outage, and c has exited.
  - interval: 1m
    input_series:
      - {series: 'quipu_mirror_lag_seconds{instance="a", ledger="trade"}', values: "0+60x10"}
      - {series: 'quipu_mirror_lag_seconds{instance="b", ledger="trade"}', values: "0x5 60 120 180 0"}
      - {series: 'up{instance="a", job="quipu-mirror"}', values: "1x10"}
      - {series: 'up{instance="c", job="quipu-mirror"}', values: "1 0x9"}
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuMirrorLags
        exp_alerts:
          - exp_labels: {instance: a, ledger: trade, severity: warning}
            exp_annotations: {summary: the mirror a lags behind trade}
      - eval_time: 8m
        alertname: QuipuMirrorDown
        exp_alerts:
          - exp_labels: {instance: c, job: quipu-mirror, severity: warning}
            exp_annotations: {summary: the mirror c is unreachable}
  # Witness a saw one conflict before its first scrape, and then lost its feeders. On b the ledger is idle, the feeder has
  # a short outage, and a stranger asks for blocks that do not exist. Witness c has exited.
  - interval: 1m
    input_series:
      - {series: 'quipu_witness_feeder_silence_seconds{instance="a"}', values: "0+60x10"}
      - {series: 'quipu_witness_feeder_silence_seconds{instance="b"}', values: "1x5 60 120 180 1"}
      - {series: 'quipu_witness_head_age_seconds{instance="b"}', values: "0+60x10"}
      - {series: 'quipu_witness_conflicts_total{instance="a"}', values: "1x10"}
      - {series: 'quipu_witness_conflicts_total{instance="b"}', values: "0x10"}
      - {series: 'quipu_witness_refused_cosignatures_total{instance="b"}', values: "0+5x10"}
      - {series: 'up{instance="a", job="quipu-witness"}', values: "1x10"}
      - {series: 'up{instance="c", job="quipu-witness"}', values: "1 0x9"}
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuWitnessDown
        exp_alerts:
          - exp_labels: {instance: c, job: quipu-witness, severity: warning}
            exp_annotations: {summary: the witness c is unreachable}
      - eval_time: 8m
        alertname: QuipuWitnessNotFed
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: no feeder reaches the witness a}
      - eval_time: 1m
        alertname: QuipuWitnessConflict
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: a feeder has shown the witness a another history}
  # Feeder a finds the regulator on another chain, while the auditor has only a short outage. Feeder c has exited.
  - interval: 1m
    input_series:
      - {series: 'quipu_feeder_lag_seconds{instance="a", witness="regulator"}', values: "0+60x10"}
      - {series: 'quipu_feeder_lag_seconds{instance="a", witness="auditor"}', values: "1x5 60 120 180 1"}
      - {series: 'quipu_feeder_fork{instance="a", witness="regulator"}', values: "0 1x9"}
      - {series: 'quipu_feeder_fork{instance="a", witness="auditor"}', values: "0x10"}
      - {series: 'up{instance="a", job="quipu-feeder"}', values: "1x10"}
      - {series: 'up{instance="c", job="quipu-feeder"}', values: "1 0x9"}
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuFeederDown
        exp_alerts:
          - exp_labels: {instance: c, job: quipu-feeder, severity: warning}
            exp_annotations: {summary: the feeder c is unreachable}
      - eval_time: 8m
        alertname: QuipuWitnessLags
        exp_alerts:
          - exp_labels: {instance: a, witness: regulator, severity: warning}
            exp_annotations: {summary: the witness regulator lags behind the node of a}
      - eval_time: 1m
        alertname: QuipuWitnessFork
        exp_alerts:
          - exp_labels: {instance: a, witness: regulator, severity: critical}
            exp_annotations: {summary: the witness regulator and the node of a have different histories}
  # Relayer a has lost two ledgers, while b sees only a short outage. Relayer c has exited.
  - interval: 1m
    input_series:
      - {series: 'quipu_relay_unreachable_ledgers{instance="a"}', values: "0 2x9"}
      - {series: 'quipu_relay_unreachable_ledgers{instance="b"}', values: "0x5 1 1 1 0"}
      - {series: 'up{instance="a", job="quipu-relay"}', values: "1x10"}
      - {series: 'up{instance="c", job="quipu-relay"}', values: "1 0x9"}
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuRelayDown
        exp_alerts:
          - exp_labels: {instance: c, job: quipu-relay, severity: warning}
            exp_annotations: {summary: the relayer c is unreachable}
      - eval_time: 8m
        alertname: QuipuRelayMissesLedgers
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: the relayer a cannot read 2 ledger(s)}
  # Gateway a has lasting faults, and b only short ones. Gateway c has exited.
  - interval: 1m
    input_series:
      - {series: 'up{instance="b", job="quipu-gateway"}', values: "1x7 0 1 1"}
      - {series: 'up{instance="c", job="quipu-gateway"}', values: "1 0x9"}
      - {series: 'quipu_gateway_store_failing{instance="a"}', values: "0 1x9"}
      - {series: 'quipu_gateway_store_failing{instance="b"}', values: "0x7 1 0 0"}
      - {series: 'quipu_gateway_certificate_stale{instance="a"}', values: "0 1x9"}
      - {series: 'quipu_gateway_certificate_stale{instance="b"}', values: "0x7 1 0 0"}
      - {series: 'quipu_gateway_requests_total{instance="a", kind="other", status="503"}', values: "0+12x10"}
      - {series: 'quipu_gateway_requests_total{instance="b", kind="other", status="503"}', values: "0x6 2x3"}
    alert_rule_test:
      - eval_time: 8m
        alertname: QuipuGatewayDown
        exp_alerts:
          - exp_labels: {instance: c, job: quipu-gateway, severity: critical}
            exp_annotations: {summary: the gateway c is unreachable}
      - eval_time: 8m
        alertname: QuipuGatewayNotReady
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: the gateway a is not ready}
      - eval_time: 8m
        alertname: QuipuGatewayStoreFails
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations: {summary: the gateway a cannot keep idempotency keys}
      - eval_time: 8m
        alertname: QuipuGatewayCertificateStale
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations: {summary: the gateway a cannot use its new TLS files}
  # Many reads must not hide the failing writes of a, nor probes the refused tokens of b. Gateway c has few errors.
  - interval: 1m
    input_series:
      - {series: 'quipu_gateway_requests_total{instance="a", kind="read", status="200"}', values: "0+9000x20"}
      - {series: 'quipu_gateway_requests_total{instance="a", kind="write", status="200"}', values: "0+90x20"}
      - {series: 'quipu_gateway_requests_total{instance="a", kind="write", status="503"}', values: "0+10x20"}
      - {series: 'quipu_gateway_requests_total{instance="b", kind="other", status="200"}', values: "0+100x20"}
      - {series: 'quipu_gateway_requests_total{instance="b", kind="write", status="401"}', values: "0+10x20"}
      - {series: 'quipu_gateway_requests_total{instance="c", kind="write", status="200"}', values: "0+900x20"}
      - {series: 'quipu_gateway_requests_total{instance="c", kind="write", status="401"}', values: "0+90x20"}
      - {series: 'quipu_gateway_requests_total{instance="c", kind="write", status="503"}', values: "0+10x20"}
    alert_rule_test:
      - eval_time: 20m
        alertname: QuipuGatewayErrors
        exp_alerts:
          - exp_labels: {instance: a, kind: write, severity: warning}
            exp_annotations: {summary: the gateway a fails more than 5 % of its write requests}
      - eval_time: 20m
        alertname: QuipuGatewayRefusesTokens
        exp_alerts:
          - exp_labels: {instance: b, severity: warning}
            exp_annotations: {summary: most requests to the gateway b have no valid token}
