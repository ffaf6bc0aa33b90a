# Three instances of an application in any language, each with its own node. The session store of
# each is the Unix socket /run/replica/resp.sock. Any container can restart without the others.
#
#   echo "REPLICA_SECRET=$(openssl rand -hex 32)" > .env    # keep it out of git
#   printf 'NODE_IMAGE=replica-node:1\nAPP_IMAGE=my-app\nAPP_GROUP=33\n' >> .env
#   docker compose -f socket.yaml up -d
#
# Your balancer finds the applications at app1 to app3, and checks /health at port 7001 of node1 to
# node3. With only two, a network split would sign users out.

x-node: &node
  image: "${NODE_IMAGE:?set it to the image of replica-node}"
  # The socket admits only this user and this group.
  user: "65532:${APP_GROUP:?set it to the number of the group that your application runs in}"
  environment:
    REPLICA__CLUSTER__SECRET: "${REPLICA_SECRET:?set it to the secret of the running nodes, or for a new cluster to the output of: openssl rand -hex 32}"
    # On a network that projects share, the name of a service lists the containers of all of them.
    REPLICA__CLUSTER__SEEDS: "${COMPOSE_PROJECT_NAME:-app}-node1,${COMPOSE_PROJECT_NAME:-app}-node2,${COMPOSE_PROJECT_NAME:-app}-node3"
    REPLICA__RESP__LISTEN: "unix:/run/replica/resp.sock"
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

# In memory, and writable for the node's user.
x-socket: &socket
  driver_opts: {type: tmpfs, device: tmpfs, o: "uid=65532,mode=755"}

services:
  node1:
    <<: *node
    volumes: ["socket1:/run/replica", "sessions1:/var/lib/sessions"]
    networks: {default: {aliases: ["${COMPOSE_PROJECT_NAME:-app}-node1"]}}
  node2:
    <<: *node
    volumes: ["socket2:/run/replica", "sessions2:/var/lib/sessions"]
    networks: {default: {aliases: ["${COMPOSE_PROJECT_NAME:-app}-node2"]}}
  node3:
    <<: *node
    volumes: ["socket3:/run/replica", "sessions3:/var/lib/sessions"]
    networks: {default: {aliases: ["${COMPOSE_PROJECT_NAME:-app}-node3"]}}
  app1: {<<: *app, volumes: ["socket1:/run/replica"], depends_on: [node1]}
  app2: {<<: *app, volumes: ["socket2:/run/replica"], depends_on: [node2]}
  app3: {<<: *app, volumes: ["socket3:/run/replica"], depends_on: [node3]}

volumes:
  socket1: *socket
  socket2: *socket
  socket3: *socket
  sessions1:
  sessions2:
  sessions3:
