# Like socket.yaml, for clients that need TCP: the session store is at 127.0.0.1:6379.
#
#   echo "REPLICA_SECRET=$(openssl rand -hex 32)" > .env    # keep it out of git
#   printf 'NODE_IMAGE=replica-node:1\nAPP_IMAGE=my-app\n' >> .env
#   docker compose -f tcp.yaml up -d
#
# Your balancer finds the applications at pod1 to pod3, and checks /health at their port 7001.
#
# A container loses its network when the owner of that network restarts. So the owner is neither the
# node nor the application, but an idle container, as in a pod of Kubernetes. If you restart a pod,
# restart its node and its application afterwards. After a reboot, Docker may start them before
# their pod and not try again, so run `up -d` at each boot.

x-pod: &pod
  image: "${POD_IMAGE:-busybox:stable}"
  command: ["sleep", "infinity"]
  # Passes SIGTERM on.
  init: true
  user: "65532:65532"
  read_only: true
  restart: unless-stopped

x-node: &node
  image: "${NODE_IMAGE:?set it to the image of replica-node}"
  environment:
    REPLICA__CLUSTER__SECRET: "${REPLICA_SECRET:?set it to the secret of the running nodes, or for a new cluster to the output of: openssl rand -hex 32}"
    # On a network that projects share, the name of a service lists the containers of all of them.
    REPLICA__CLUSTER__SEEDS: "${COMPOSE_PROJECT_NAME:-app}-pod1,${COMPOSE_PROJECT_NAME:-app}-pod2,${COMPOSE_PROJECT_NAME:-app}-pod3"
    REPLICA__RESP__LISTEN: "127.0.0.1:6379"
    REPLICA__APP__HTTP: "0.0.0.0:7001"
    # A new image or setting stops all nodes at once, so without this it would sign everybody out.
    REPLICA__PERSISTENCE__DIR: /var/lib/sessions
  # Sessions may take half of it.
  mem_limit: 1g
  read_only: true
  restart: unless-stopped
  # The default of 10 s leaves little time to hand over many sessions.
  stop_grace_period: 2m
  healthcheck:
    test: ["CMD", "replica-node", "health"]
    # A first start may wait over two minutes for other nodes, and Docker's default allows 90 s.
    start_period: 5m

x-app: &app
  image: "${APP_IMAGE:?set it to the image of your application}"
  restart: unless-stopped

services:
  # `ports` and `networks` belong here.
  pod1: {<<: *pod, networks: {default: {aliases: ["${COMPOSE_PROJECT_NAME:-app}-pod1"]}}}
  pod2: {<<: *pod, networks: {default: {aliases: ["${COMPOSE_PROJECT_NAME:-app}-pod2"]}}}
  pod3: {<<: *pod, networks: {default: {aliases: ["${COMPOSE_PROJECT_NAME:-app}-pod3"]}}}
  node1: {<<: *node, network_mode: "service:pod1", volumes: ["sessions1:/var/lib/sessions"]}
  node2: {<<: *node, network_mode: "service:pod2", volumes: ["sessions2:/var/lib/sessions"]}
  node3: {<<: *node, network_mode: "service:pod3", volumes: ["sessions3:/var/lib/sessions"]}
  app1: {<<: *app, network_mode: "service:pod1", depends_on: [node1]}
  app2: {<<: *app, network_mode: "service:pod2", depends_on: [node2]}
  app3: {<<: *app, network_mode: "service:pod3", depends_on: [node3]}

volumes:
  sessions1:
  sessions2:
  sessions3:
