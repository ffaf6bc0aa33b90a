# Alert rules: list this file under `rule_files`. docs/operate/monitoring.md says what to do for
# each alert. A node that has crashed has no metrics, so also alert on `up == 0`.
groups:
  - name: replica
    rules:
      - alert: NodeNotReady
        expr: replica_health{state=~"starting|unhealthy"} == 1
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} is {{ $labels.state }}: its /health says why"
      - alert: NodeDegraded
        expr: replica_health{state="degraded"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} needs an operator: its /health says why"
      # A second failure would sign users out, or logouts do not reach all nodes.
      - alert: SessionsAtRisk
        expr: replica_risk{kind=~"few_copies|missing_nodes|seeds|withdrawn"} == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.kind }}: its /health says what to do"
      - alert: CertificateExpires
        expr: replica_certificate_expires_in_seconds < 14 * 86400
        annotations:
          summary: "Run replica-node cert renew for {{ $labels.instance }}"
      - alert: MemoryNearlyFull
        expr: replica_memory_used_bytes / replica_memory_limit_bytes > 0.85
        for: 5m
        annotations:
          summary: "Give {{ $labels.instance }} more memory, or shorten session.idle_timeout"
      - alert: UsersEvicted
        expr: increase(replica_signed_in_evictions_total[10m]) > 0
        annotations:
          summary: "{{ $labels.instance }} has signed users out: start more nodes, or add memory"
      - alert: DataLost
        expr: increase(replica_slots_lost_total[10m]) + increase(replica_writes_lost_total[10m]) > 0
        annotations:
          summary: "{{ $labels.instance }} misses data: repair a split; after a crash, raise replication.backups or replication.ack"
      # A series begins with its first refusal, which `increase` misses. StackExchange.Redis tries
      # CLUSTER and SENTINEL at each connection.
      - alert: RedisCommandMissing
        expr: >-
          increase(replica_resp_unknown_commands_total{command!~"cluster|sentinel"}[10m]) > 0
          or (replica_resp_unknown_commands_total{command!~"cluster|sentinel"} > 0
          unless last_over_time(replica_resp_unknown_commands_total[1h] offset 10m))
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $labels.command }}: keep queues and caches on a Redis"
