# Your service behind HAProxy, on http://127.0.0.1:8080. Copy this folder's files into your package:
#
#   echo "REPLICA_SECRET=$(openssl rand -hex 32)" > .env    # keep it out of git
#   docker compose up -d --build

services:
  app:
    build:
      context: .
      args:
        BUILD_IMAGE: "${BUILD_IMAGE:-rust:1-bookworm}"
        RUN_IMAGE: "${RUN_IMAGE:-debian:bookworm-slim}"
    deploy:
      # Without this, podman-compose starts one container.
      mode: replicated
      replicas: 3
    environment:
      REPLICA__CLUSTER__SECRET: "${REPLICA_SECRET:?set it to the secret of the running nodes, or for a new cluster to the output of: openssl rand -hex 32}"
      # Not "app": on a network that projects share, that name lists the containers of all of them.
      REPLICA__CLUSTER__SEEDS: &nodes "${COMPOSE_PROJECT_NAME:-app}-nodes"
      # A deploy stops all containers at once, so without this it would sign everybody out.
      REPLICA__PERSISTENCE__DIR: /var/lib/sessions
      # For the site with accounts. Replace or remove it, with the volume `data`.
      DATABASE_URL: "sqlite:/var/lib/data/users.db?mode=rwc"
      # Only to try it without HTTPS.
      #REPLICA__SESSION__COOKIE__SECURE: "false"
    # Each container locks a folder of its own in `sessions`.
    volumes: ["sessions:/var/lib/sessions", "data:/var/lib/data"]
    # Keep this entry if you add the network of a proxy.
    networks:
      default:
        aliases: [*nodes]
    # Sessions may take half of it.
    mem_limit: 1g
    read_only: true
    restart: unless-stopped
    # The default of 10 s leaves little time to hand over many sessions.
    stop_grace_period: 2m
    # If your image has a HEALTHCHECK: a first start may wait over two minutes for other nodes, and
    # Docker's default allows 90 s.
    #healthcheck: {start_period: 5m}

  balancer:
    image: "${BALANCER_IMAGE:-haproxy:lts}"
    command: ["haproxy", "-f", "/etc/haproxy.cfg"]
    environment:
      NODES: *nodes
    volumes: ["./haproxy.cfg:/etc/haproxy.cfg:ro"]
    ports: ["${LISTEN:-127.0.0.1:8080}:8080"]
    restart: unless-stopped

volumes:
  sessions:
  data:
