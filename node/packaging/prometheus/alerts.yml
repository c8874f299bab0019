# Prometheus alert rules for Quipu nodes. docs/operating.md describes how to respond to each alert.
groups:
  - name: quipu
    rules:
      - alert: QuipuNodeDown
        expr: up{job="quipu"} == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} is unreachable"}
      - alert: QuipuNotReady
        expr: quipu_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} is not ready: {{ $labels.failing }}"}
      - alert: QuipuNoLeader
        expr: quipu_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no leader"}
      - alert: QuipuNoQuorum
        expr: quipu_signing_voters < quipu_quorum_voters
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} counts only {{ $value }} voters that can sign, so nothing commits"}
      - alert: QuipuStandsStill
        expr: max by (instance) (quipu_queue_transactions) > 0 and on (instance) changes(quipu_executed_height[5m]) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "transactions are pending at {{ $labels.instance }} but no block is being executed"}
      # The nodes are scraped at different moments. Subtracting `idelta` gives each node's previous sample, which is
      # older than the latest sample of every node, whatever the scrape interval.
      - alert: QuipuFallsBehind
        expr: >-
          quipu_executed_height
          < on (ledger) group_left () max by (ledger) (quipu_executed_height - idelta(quipu_executed_height[10m])) - 1000
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is more than 1000 blocks behind"}
      - alert: QuipuLeaderChangesOften
        expr: increase(quipu_leader_changes_total[15m]) > 6
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has seen frequent leader changes"}
      - alert: QuipuPeerMissing
        expr: quipu_peer_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is not connected to {{ $labels.peer }}"}
      - alert: QuipuLinkCut
        expr: quipu_peer_link_cut == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} does not reach {{ $labels.peer }}, but other nodes do"}
      - alert: QuipuPacketsLost
        expr: rate(quipu_peer_lost_packets_total[5m]) > 0.05 * rate(quipu_peer_sent_packets_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} loses more than 5 % of its packets to {{ $labels.peer }}"}
      - alert: QuipuNotCertified
        expr: quipu_committed_height > quipu_certified_height + 1000 and quipu_certified_height > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is not receiving certificates for committed blocks"}
      - alert: QuipuDiskFull
        expr: quipu_disk_free_bytes < quipu_disk_floor_bytes
        labels: {severity: critical}
        annotations: {summary: "the disk of {{ $labels.instance }} is full: the node accepts no blocks"}
      - alert: QuipuDiskFillsUp
        expr: predict_linear(quipu_disk_free_bytes[6h], 3 * 86400) < quipu_disk_floor_bytes
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "the disk of {{ $labels.instance }} will be full within three days"}
      - alert: QuipuDiskTooSmallForMerges
        expr: quipu_disk_free_bytes < quipu_disk_floor_bytes + 2 * quipu_disk_merge_bytes
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "the store of {{ $labels.instance }} will soon lack the disk space for its merges"}
      - alert: QuipuDiskSlow
        expr: >-
          rate(quipu_stage_busy_seconds_total{stage="log"}[5m])
          > 0.1 * rate(quipu_stage_batches_total{stage="log"}[5m])
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "synced writes at {{ $labels.instance }} take more than 0.1 s on average"}
      - alert: QuipuStoreStalled
        expr: avg_over_time(quipu_store_stalled[10m]) > 0.1
        labels: {severity: warning}
        annotations: {summary: "the store of {{ $labels.instance }} is stalling writes"}
      - alert: QuipuStoreFails
        expr: quipu_store_errors > 0
        labels: {severity: critical}
        annotations: {summary: "the store of {{ $labels.instance }} reports errors"}
      - alert: QuipuBlocksDamaged
        expr: increase(quipu_blocks_damaged_total[1d]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has found corrupt blocks on its disk"}
      - alert: QuipuTaskFails
        expr: quipu_task_failing == 1 or increase(quipu_task_failures_total[15m]) > 5
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "the task {{ $labels.task }} of {{ $labels.instance }} keeps failing"}
      - alert: QuipuClockWrong
        expr: abs(quipu_clock_ahead_seconds) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "the clock of {{ $labels.instance }} is {{ $value }} s off"}
      - alert: QuipuChainTimeAhead
        expr: quipu_chain_time_ahead_seconds > 10
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "the chain's time is {{ $value }} s ahead of the clock of {{ $labels.instance }}"}
      - alert: QuipuNodeAccused
        expr: quipu_accused_nodes > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has evidence that a node has misbehaved"}
      - alert: QuipuFilesRunOut
        expr: quipu_process_open_files > 0.8 * quipu_process_max_files
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is close to its limit of open files"}
      # A node stores a large incomplete segment only once an hour.
      - alert: QuipuArchiveLags
        expr: quipu_archive_failing == 1 or quipu_archive_lag_seconds > 7200
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is not archiving its blocks"}
      - alert: QuipuArchiveReadsFail
        expr: increase(quipu_archive_reads_total{result="failed"}[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot read pruned blocks from its archive"}
      - alert: QuipuIntentInDoubt
        expr: quipu_intent_oldest_age_seconds > 300
        labels: {severity: warning}
        annotations: {summary: "an intent has been in doubt at {{ $labels.instance }} for more than 5 minutes"}
      # A long rebalancing has frozen buckets almost all the time, but each of its moves changes the served ones.
      - alert: QuipuBucketsFrozen
        expr: quipu_shard_frozen_buckets > 0 and changes(quipu_shard_served_buckets[5m]) == 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "buckets of {{ $labels.namespace }} stay frozen at {{ $labels.instance }}"}
      # These four are for archive peers.
      - alert: QuipuRingUnderReplicated
        expr: quipu_ring_under_replicated_segments > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "segments of {{ $labels.instance }} have too few copies"}
      - alert: QuipuRingDamage
        expr: increase(quipu_ring_failed_checks_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has found a damaged copy"}
      - alert: QuipuRingPeerFull
        expr: quipu_ring_free_bytes < 0.05 * (quipu_ring_free_bytes + quipu_ring_used_bytes)
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has little room for further segments"}
      - alert: QuipuRingTaskFails
        expr: quipu_ring_unsaved_files > 0 or quipu_ring_ledger_reachable == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot follow the membership, or cannot write its files"}
      - alert: QuipuMirrorDown
        expr: up{job="quipu-mirror"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "the mirror {{ $labels.instance }} is unreachable"}
      - alert: QuipuMirrorLags
        expr: quipu_mirror_lag_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "the mirror {{ $labels.instance }} lags behind {{ $labels.ledger }}"}
      # These three are for a witness's operator, who may have no access to a node or a feeder.
      - alert: QuipuWitnessDown
        expr: up{job="quipu-witness"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "the witness {{ $labels.instance }} is unreachable"}
      # The age of its last block would also grow on an idle ledger.
      - alert: QuipuWitnessNotFed
        expr: quipu_witness_feeder_silence_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "no feeder reaches the witness {{ $labels.instance }}"}
      # Not `increase`, which misses a conflict before the first scrape, and lets a single one be forgotten.
      - alert: QuipuWitnessConflict
        expr: quipu_witness_conflicts_total > 0
        labels: {severity: critical}
        annotations: {summary: "a feeder has shown the witness {{ $labels.instance }} another history"}
      # These three are for a feeder's operator.
      - alert: QuipuFeederDown
        expr: up{job="quipu-feeder"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "the feeder {{ $labels.instance }} is unreachable"}
      - alert: QuipuWitnessLags
        expr: quipu_feeder_lag_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "the witness {{ $labels.witness }} lags behind the node of {{ $labels.instance }}"}
      - alert: QuipuWitnessFork
        expr: quipu_feeder_fork == 1
        labels: {severity: critical}
        annotations: {summary: "the witness {{ $labels.witness }} and the node of {{ $labels.instance }} have different histories"}
      - alert: QuipuRelayDown
        expr: up{job="quipu-relay"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "the relayer {{ $labels.instance }} is unreachable"}
      - alert: QuipuRelayMissesLedgers
        expr: quipu_relay_unreachable_ledgers > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "the relayer {{ $labels.instance }} cannot read {{ $value }} ledger(s)"}
      - alert: QuipuGatewayDown
        expr: up{job="quipu-gateway"} == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "the gateway {{ $labels.instance }} is unreachable"}
      # These are the answers of /readyz. A gateway that its load balancer has dropped gets no other requests.
      - alert: QuipuGatewayNotReady
        expr: sum by (instance) (rate(quipu_gateway_requests_total{kind="other", status="503"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations: {summary: "the gateway {{ $labels.instance }} is not ready"}
      - alert: QuipuGatewayStoreFails
        expr: quipu_gateway_store_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "the gateway {{ $labels.instance }} cannot keep idempotency keys"}
      - alert: QuipuGatewayErrors
        expr: >-
          sum by (instance, kind) (rate(quipu_gateway_requests_total{kind!="other", status=~"5.."}[5m]))
          > 0.05 * sum by (instance, kind) (rate(quipu_gateway_requests_total[5m]))
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "the gateway {{ $labels.instance }} fails more than 5 % of its {{ $labels.kind }} requests"}
      - alert: QuipuGatewayRefusesTokens
        expr: >-
          sum by (instance) (rate(quipu_gateway_requests_total{kind!="other", status="401"}[5m]))
          > 0.5 * sum by (instance) (rate(quipu_gateway_requests_total{kind!="other"}[5m]))
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "most requests to the gateway {{ $labels.instance }} have no valid token"}
      - alert: QuipuGatewayCertificateStale
        expr: quipu_gateway_certificate_stale == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "the gateway {{ $labels.instance }} cannot use its new TLS files"}
