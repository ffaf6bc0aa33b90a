# All values of the chart, with their defaults. docs/operate/kubernetes.md has the steps.

# As a dependency, the chart ignores this, so that it can be its `condition`.
#enabled: true
# The name of all objects. Default: that of the release. A change of it signs everybody out.
fullnameOverride: ""

# Your application. Required: a text such as my-service:1, or this table. Quote a numeric tag: Helm
# reads 2.0 as 2.
#image: {repository: my-service, tag: "1", pullPolicy: IfNotPresent}
# Its HTTP port.
port: 8080
# Replaces the entry point of its image.
command: []
# Its arguments. Default: the address to listen on, as the service of the README expects; beside a
# sidecar or with `command`, none. With [], the image always decides.
#args: []
# Its variables, as in a container of Kubernetes.
env: []
envFrom: []
# If it embeds the node, sessions may take half of the memory limit. A larger request of memory raises
# this limit, and a smaller limit of cpu lowers this request.
resources:
  requests: {cpu: 250m}
  limits: {memory: 1Gi}
# Changes to the security context of its container, such as {readOnlyRootFilesystem: false}.
securityContext: {}
# Mounts of `volumes` in its container.
volumeMounts: []
# Changes to its probes, such as {timeoutSeconds: 3}. If it embeds the node, it has ten minutes to answer
# /live, and is ready by /health, which guards a rollout. If your readiness probe asks something else,
# the startup probe waits for /health instead, for a day or more, and a pod that has stopped serving
# in a network split stays in the Service. If you replace both, your readiness probe must report the
# health of the node. Beside a sidecar, the application is ready when its port is open, and has no
# other probe.
startupProbe: {}
readinessProbe: {}
livenessProbe: {}
# Its hooks. Beside a sidecar the default is {preStop: {sleep: {seconds: 7}}}, so that proxies notice.
lifecycle: {}
# From the start of a stop to SIGKILL. It must cover preStop or node.drain_grace, the open requests,
# and node.drain_timeout.
terminationGracePeriodSeconds: 120

# The number of pods. Without persistence, the eviction of a single pod signs everybody out. Install
# with "" or null if an autoscaler decides. In the values of a parent chart, Helm 4 ignores null.
replicas: 3
# Another name for it.
#replicaCount: 3
# A rollout goes on only when a new pod has stayed ready for this many seconds. So a version that
# crashes sooner stalls the rollout. Each pod adds this time to a sound rollout. 0 turns the wait off.
# At most 599, because Kubernetes reports a Deployment as failed after 600 s without progress.
# With persistence before Kubernetes 1.34, it is the default of readinessProbe.initialDelaySeconds.
minReadySeconds: 20

# Keys of configs/node.toml, such as {replication: {mode: primary-backup}}. The node checks them when
# it starts; a wrong one stalls the rollout, and the log of the new pod names it.
config: {}

# For an application in another language: a node beside it, with a Redis port at 127.0.0.1:6379.
# It needs Kubernetes 1.30 or later.
sidecar:
  enabled: false
  # Built with configs/node.Dockerfile. Required for a sidecar: a text, or a table as above, whose
  # default tag is the version of the chart.
  #image: {repository: replica-node}
  # Variables of the node that `config` cannot hold, such as a password from a Secret.
  env: []
  # Sessions may take half of the memory limit.
  resources:
    requests: {cpu: 250m}
    limits: {memory: 1Gi}
  # As for an application that embeds the node.
  securityContext: {}
  volumeMounts: []
  startupProbe: {}
  readinessProbe: {}
  livenessProbe: {}

# A volume for each pod, so that sessions survive a stop of all pods. An upgrade can change none of
# these values. The volumes stay after an uninstall.
persistence:
  # Required; we advise true. An installation that was made without it keeps false.
  #enabled: true
  # More than three times the memory for sessions.
  size: 2Gi
  # Default: that of the cluster.
  storageClass: ""

# A Secret of your own, with the key `secret`, and optionally `retired`. Default: the Secret with the
# name of the objects. `helm install` creates that one if it is missing; nothing changes or deletes it.
existingSecret: ""

# The label of a pod that holds its node.zone, and of a machine by which pods are spread. Kubernetes
# 1.35 copies topology.kubernetes.io/zone from machines to pods. By default each machine is a zone,
# and before 1.35 also with that label, unless podLabels has it.
zoneLabel: ""

# The address on which HTTP ports listen: IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
bindAddress: "[::]"

# Closes all ports of the pods but `port`, except to each other and to Prometheus. It does not limit
# outgoing connections. To open another port, add a policy of your own.
networkPolicy:
  enabled: true
  # Who may reach `port`, as in `from` of a NetworkPolicy. Default: everybody.
  visitors: []

# A PodMonitor and alerts for the Prometheus Operator, and a ConfigMap with a dashboard for Grafana.
monitoring:
  enabled: false
  # Where Prometheus runs. The network policy admits this namespace to the metrics.
  namespace: monitoring
  # The labels by which your Prometheus selects monitors and rules, such as {release: prometheus}.
  labels: {}
  # An application that embeds the node serves /metrics here. It gets the address in METRICS.
  port: 9464

# Changes to the security context of the pod; "" or null removes a key. OpenShift assigns the user and
# the group itself, and needs {runAsUser: "", fsGroup: ""}. That also holds for the sidecar.
podSecurityContext: {}

# These go into the pod as they are. The init containers run before the sidecar starts.
initContainers: []
podLabels: {}
podAnnotations: {}
imagePullSecrets: []
serviceAccountName: ""
automountServiceAccountToken: false
nodeSelector: {}
tolerations: []
affinity: {}
volumes: []
