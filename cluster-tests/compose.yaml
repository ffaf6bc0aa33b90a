# Five nodes, each with its own addresses, and a balancer. Uses only keys that Compose 1.29 and 2 both
# support. `cargo x compose up` builds the image, creates the certificates and starts everything.
#
#   front     HTTP for clients
#   cluster   QUIC between the nodes; clients can still reach a node that is disconnected from it
#
# Ports are published on loopback. The engine chooses them.

x-node: &node
  image: replica-node:compose
  read_only: true
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  ports: ["127.0.0.1::8080"]
  # The engine resolves names without a dot itself.
  dns_opt: ["ndots:1"]
  mem_limit: "${REPLICA_MEMORY:-512m}"
  cpus: "${REPLICA_CPUS:-1.0}"
  # A little longer than a drain may take.
  stop_grace_period: 75s
  labels: &labels
    replica.compose: "yes"
  healthcheck:
    test: ["CMD", "/replica-node", "health"]
    interval: "${REPLICA_HEALTH_INTERVAL:-10s}"
    timeout: 10s
    retries: 3
    start_period: 10s

x-variables: &variables
  RUST_LOG: "${REPLICA_LOG:-info}"

services:
  n1:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__ADVERTISE: "n1-cluster:7001"
    volumes:
      - "../configs/compose/${REPLICA_CONFIG:-all-to-all}.toml:/etc/replica/node.toml:ro"
      - "${REPLICA_FOLDER:?start it with: cargo x compose up}/n1:/etc/replica/identity:ro"
      - "n1-data:/data"
    networks:
      front: {}
      cluster: {aliases: ["n1-cluster"]}

  n2:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__ADVERTISE: "n2-cluster:7001"
    volumes:
      - "../configs/compose/${REPLICA_CONFIG:-all-to-all}.toml:/etc/replica/node.toml:ro"
      - "${REPLICA_FOLDER}/n2:/etc/replica/identity:ro"
      - "n2-data:/data"
    networks:
      front: {}
      cluster: {aliases: ["n2-cluster"]}

  n3:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__ADVERTISE: "n3-cluster:7001"
    volumes:
      - "../configs/compose/${REPLICA_CONFIG:-all-to-all}.toml:/etc/replica/node.toml:ro"
      - "${REPLICA_FOLDER}/n3:/etc/replica/identity:ro"
      - "n3-data:/data"
    networks:
      front: {}
      cluster: {aliases: ["n3-cluster"]}

  n4:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__ADVERTISE: "n4-cluster:7001"
    volumes:
      - "../configs/compose/${REPLICA_CONFIG:-all-to-all}.toml:/etc/replica/node.toml:ro"
      - "${REPLICA_FOLDER}/n4:/etc/replica/identity:ro"
      - "n4-data:/data"
    networks:
      front: {}
      cluster: {aliases: ["n4-cluster"]}

  n5:
    <<: *node
    environment:
      <<: *variables
      REPLICA__NODE__ADVERTISE: "n5-cluster:7001"
    volumes:
      - "../configs/compose/${REPLICA_CONFIG:-all-to-all}.toml:/etc/replica/node.toml:ro"
      - "${REPLICA_FOLDER}/n5:/etc/replica/identity:ro"
      - "n5-data:/data"
    networks:
      front: {}
      cluster: {aliases: ["n5-cluster"]}

  # Forwards to nodes whose /health is 200.
  balancer:
    image: replica-node:compose
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    entrypoint: ["/processes", "balancer"]
    command: ["--listen", "0.0.0.0:8080", "n1:8080", "n2:8080", "n3:8080", "n4:8080", "n5:8080"]
    ports: ["127.0.0.1::8080"]
    dns_opt: ["ndots:1"]
    mem_limit: "256m"
    cpus: "${REPLICA_CPUS:-1.0}"
    stop_grace_period: 1s
    labels: *labels
    networks:
      front: {}

networks:
  front:
    labels: *labels
  cluster:
    internal: true
    labels: *labels

volumes:
  n1-data: {labels: *labels}
  n2-data: {labels: *labels}
  n3-data: {labels: *labels}
  n4-data: {labels: *labels}
  n5-data: {labels: *labels}
