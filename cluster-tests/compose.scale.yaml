# One service whose containers are all the same: no file, no volume and no name. They find each other
# through the DNS name of the service. `cargo x compose test` builds the image and scales it.

services:
  replica:
    image: replica-node:compose
    environment:
      REPLICA__CLUSTER__SECRET: "${REPLICA_SECRET:?set it to the output of: replica-node secret}"
      REPLICA__CLUSTER__SEEDS: "replica"
      REPLICA__PERSISTENCE__ENABLED: "false"
      REPLICA__REPLICATION__MODE: "${REPLICA_MODE:-all-to-all}"
      REPLICA__APP__HTTP: "0.0.0.0:8080"
      # These endpoints have no password, so the port is published only on loopback.
      REPLICA__APP__CONTRACT: "true"
      RUST_LOG: "${REPLICA_LOG:-info}"
    ports: ["127.0.0.1::8080"]
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    # The engine resolves names without a dot itself.
    dns_opt: ["ndots:1"]
    mem_limit: "${REPLICA_MEMORY:-512m}"
    labels: &labels
      replica.compose: "yes"

networks:
  default:
    labels: *labels
