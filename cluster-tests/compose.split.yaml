# Three nodes with the default configuration, for `cargo x compose test --scenario split`. The
# networks are those of compose.yaml: HAProxy still reaches a node that has left `cluster`.

x-node: &node
  image: replica-node:compose
  read_only: true
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  ports: ["127.0.0.1::8080"]
  # The engine resolves names without a dot itself.
  dns_opt: ["ndots:1"]
  # A node that is cut off must not ask a DNS server outside for its peers.
  dns: ["127.0.0.1"]
  mem_limit: "${REPLICA_MEMORY:-512m}"
  labels: &labels
    replica.compose: "yes"

x-variables: &variables
  REPLICA__CLUSTER__SECRET: "${REPLICA_SECRET:?set it to the output of: replica-node secret}"
  REPLICA__CLUSTER__SEEDS: "n1-cluster,n2-cluster,n3-cluster"
  REPLICA__PERSISTENCE__ENABLED: "false"
  REPLICA__REPLICATION__MODE: "${REPLICA_CONFIG:-all-to-all}"
  REPLICA__APP__HTTP: "0.0.0.0:8080"
  # These endpoints have no password, so the port is published only on loopback.
  REPLICA__APP__CONTRACT: "true"
  RUST_LOG: "${REPLICA_LOG:-info}"

services:
  n1:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__NAME: "n1"
      REPLICA__NODE__ADVERTISE: "n1-cluster:7001"
    networks:
      front: {}
      cluster: {aliases: ["n1-cluster"]}

  n2:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__NAME: "n2"
      REPLICA__NODE__ADVERTISE: "n2-cluster:7001"
    networks:
      front: {}
      cluster: {aliases: ["n2-cluster"]}

  n3:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__NAME: "n3"
      REPLICA__NODE__ADVERTISE: "n3-cluster:7001"
    networks:
      front: {}
      cluster: {aliases: ["n3-cluster"]}

networks:
  front:
    labels: *labels
  cluster:
    internal: true
    labels: *labels
