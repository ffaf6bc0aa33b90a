# Run by `promtool test rules`: each alert fires for the node `bad`, and not for the node `good`.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 1m
    input_series:
      - {series: 'replica_health{instance="good", state="starting"}', values: 1 0x10}
      - {series: 'replica_health{instance="bad", state="starting"}', values: 1x10}
      - {series: 'replica_health{instance="good", state="degraded"}', values: 0x5 1 0x5}
      - {series: 'replica_health{instance="bad", state="degraded"}', values: 1x10}
      - {series: 'replica_certificate_expires_in_seconds{instance="good"}', values: 9000000x10}
      - {series: 'replica_certificate_expires_in_seconds{instance="bad"}', values: 86400x10}
      - {series: 'replica_memory_used_bytes{instance="good"}', values: 50x10}
      - {series: 'replica_memory_used_bytes{instance="bad"}', values: 90x10}
      - {series: 'replica_memory_limit_bytes{instance="good"}', values: 100x10}
      - {series: 'replica_memory_limit_bytes{instance="bad"}', values: 100x10}
      - {series: 'replica_slots_lost_total{instance="good"}', values: 2x10}
      - {series: 'replica_slots_lost_total{instance="bad"}', values: 0x10}
      - {series: 'replica_writes_lost_total{instance="good"}', values: 0x10}
      - {series: 'replica_writes_lost_total{instance="bad"}', values: 0x5 1x5}
      - {series: 'replica_signed_in_evictions_total{instance="good"}', values: 2x10}
      - {series: 'replica_signed_in_evictions_total{instance="bad"}', values: 0x5 900x5}
    alert_rule_test:
      - alertname: UsersEvicted
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad}
            exp_annotations:
              summary: "bad has signed users out: start more nodes, or add memory"
      - alertname: NodeNotReady
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad, state: starting}
            exp_annotations:
              summary: "bad is starting: its /health says why"
      - alertname: NodeDegraded
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad, state: degraded}
            exp_annotations:
              summary: "bad needs an operator: its /health says why"
      - alertname: CertificateExpires
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad}
            exp_annotations:
              summary: "Run replica-node cert renew for bad"
      - alertname: MemoryNearlyFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad}
            exp_annotations:
              summary: "Give bad more memory, or shorten session.idle_timeout"
      - alertname: DataLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: bad}
            exp_annotations:
              summary: "bad misses data: repair a split; after a crash, raise replication.backups or replication.ack"
  # A split of 150 s, a node that stays alone, and one whose peer is back after 45 s.
  - interval: 15s
    input_series:
      - {series: 'replica_risk{instance="split", kind="missing_nodes"}', values: 0 1x9 0x30}
      - {series: 'replica_risk{instance="alone", kind="few_copies"}', values: 0x11 1x30}
      - {series: 'replica_risk{instance="good", kind="few_copies"}', values: 0x2 1x2 0x35}
      - {series: 'replica_risk{instance="good", kind="settings_differ"}', values: 1x40}
    alert_rule_test:
      - alertname: SessionsAtRisk
        eval_time: 75s
        exp_alerts: &split
          - exp_labels: {instance: split, kind: missing_nodes}
            exp_annotations:
              summary: "split reports missing_nodes: its /health says what to do"
      - {alertname: SessionsAtRisk, eval_time: 150s, exp_alerts: *split}
      - {alertname: SessionsAtRisk, eval_time: 165s, exp_alerts: []}
      - alertname: SessionsAtRisk
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: alone, kind: few_copies}
            exp_annotations:
              summary: "alone reports few_copies: its /health says what to do"
  # One node stops serving for two minutes, and another only briefly.
  - interval: 15s
    input_series:
      - {series: 'replica_risk{instance="bad", kind="withdrawn"}', values: 0 1x7 0x5}
      - {series: 'replica_risk{instance="good", kind="withdrawn"}', values: 0x4 1x1 0x7}
    alert_rule_test:
      - alertname: SessionsAtRisk
        eval_time: 90s
        exp_alerts:
          - exp_labels: {instance: bad, kind: withdrawn}
            exp_annotations:
              summary: "bad reports withdrawn: its /health says what to do"
  # A first refusal, a further one, an old one, and the probes of a client.
  - interval: 1m
    input_series:
      - {series: 'replica_resp_unknown_commands_total{instance="first", command="rpush"}', values: _x15 1x5}
      - {series: 'replica_resp_unknown_commands_total{instance="again", command="watch"}', values: 1x15 2x5}
      - {series: 'replica_resp_unknown_commands_total{instance="good", command="rpush"}', values: 1x20}
      - {series: 'replica_resp_unknown_commands_total{instance="good", command="other"}', values: _x15 0x5}
      - {series: 'replica_resp_unknown_commands_total{instance="good", command="cluster"}', values: _x15 1+1x5}
    alert_rule_test:
      - alertname: RedisCommandMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: first, command: rpush}
            exp_annotations:
              summary: "first refuses rpush: keep queues and caches on a Redis"
          - exp_labels: {instance: again, command: watch}
            exp_annotations:
              summary: "again refuses watch: keep queues and caches on a Redis"
