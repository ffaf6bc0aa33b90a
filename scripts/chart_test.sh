#!/usr/bin/env bash
# Tests what the chart in configs/helm renders without a cluster, and how it refuses wrong values.
# Needs helm and promtool; `cargo x recipes helm` installs them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly SIDECAR=sidecar.enabled=true,sidecar.image=replica-node:1
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
failures=0
echo "{image: my-service:1, persistence: {enabled: false}}" >"$scratch/image.yaml"

fail() {
    echo "FAILED: $1" >&2
    failures=$((failures + 1))
}

render() {
    helm template "${RELEASE:-my-service}" configs/helm --values="$scratch/image.yaml" "$@"
}

# refuses VALUES WORDS
refuses() {
    if render --set="$1" >/dev/null 2>"$scratch/error"; then
        fail "the chart accepts $1"
    elif ! grep -qF -- "$2" "$scratch/error"; then
        fail "the error for $1 lacks \"$2\": $(cat "$scratch/error")"
    fi
}

# renders VALUES TEXT
renders() {
    render --set="$1" >"$scratch/objects"
    grep -qF -- "$2" "$scratch/objects" || fail "$1 does not render \"$2\""
}

# omits VALUES TEXT
omits() {
    render --set="$1" >"$scratch/objects"
    ! grep -qF -- "$2" "$scratch/objects" || fail "$1 renders \"$2\""
}

# with YAML [HELM_ARGUMENT…]: renders a file of values into one line, for `has` and `lacks`.
with() {
    values=$1
    echo "$values" >"$scratch/values.yaml"
    render --values="$scratch/values.yaml" "${@:2}" | flatten
}

flatten() {
    grep -v '^ *#' | tr -s ' \n' ' ' >"$scratch/objects"
}

has() {
    grep -qF -- "$1" "$scratch/objects" || fail "$values does not render \"$1\""
}

lacks() {
    ! grep -qF -- "$1" "$scratch/objects" || fail "$values renders \"$1\""
}

# refuses_file YAML WORDS
refuses_file() {
    if with "$1" 2>"$scratch/error"; then
        fail "the chart accepts $1"
    elif ! grep -qF -- "$2" "$scratch/error"; then
        fail "the error for $1 lacks \"$2\": $(cat "$scratch/error")"
    fi
}

refuses image= "image is missing"
refuses sidecar.image.tag=1 "repository"
refuses replicaCount=4,replicas=5 "replicas and replicaCount differ"
refuses replicas=-1 "replicas"
refuses replicas=three "replicas"
refuses persistence.enable=true "enable"
values="an installation that does not decide on persistence"
if helm template configs/helm --set=image=my-service:1 2>&1 | flatten; then
    fail "the chart accepts $values"
fi
has "persistence.enabled is missing. For a new installation, set it to true"
has "must keep false"
refuses resources.limits.memory=512m "memory"
refuses resources.limits=null "no memory limit"
refuses "$SIDECAR,sidecar.resources=null" "no memory limit"
refuses sidecar.enabled=true "sidecar.image is missing"
refuses sidecar.image=replica-node:1 "the sidecar is off"
refuses "$SIDECAR,port=6379" "port is 6379"
refuses monitoring.enabled=true,port=9464 "port is 9464"
refuses monitoring.enabled=true,monitoring.port=7001 "monitoring.port is 7001"
refuses config.replicaton.mode=all-to-all "replicaton"
refuses config.replication.mode=primary "primary-backup"
refuses config.cluster.secret=abc "set existingSecret"
refuses config.persistence.dir=/tmp "Set persistence.enabled"
refuses config.persistence.enabled=false "the value persistence.enabled sets it"
renders persistence.enabled=false 'REPLICA__PERSISTENCE__ENABLED, value: "false"'
omits persistence.enabled=true REPLICA__PERSISTENCE__ENABLED
refuses "env[0].name=REPLICA__NODE__ZONE,env[0].value=a" "Set zoneLabel"
refuses "$SIDECAR,config.resp.listen=0.0.0.0:6379" "The chart decides resp.listen"
refuses "$SIDECAR,env[0].name=REPLICA__RESP__FINAL,env[0].value=a" "Move it to config"
refuses podLabels.app=shop "podLabels.app"
refuses resources.requests.memory=3Gi,resources.limits.memory=2Gi "more than the limit of 2Gi"
refuses livenessProbe.httpGet.path=/health "Ask /live"
refuses "$SIDECAR,sidecar.startupProbe.httpGet.path=/health" "Ask /live"
refuses readinessProbe.periodSecond=5 "periodSecond"
refuses "$SIDECAR,lifecycle.preStop.sleep.seconds=120" "Raise terminationGracePeriodSeconds"
refuses fullnameOverride=1st.shop "Begin it with a letter"
RELEASE=1st.shop refuses replicas=3 "Begin it with a letter"

# Argo CD renders like this at each sync, so a secret in the output would change every time.
omits monitoring.enabled=true "kind: Secret"
renders existingSecret=mine "secretKeyRef: {name: mine, key: secret}"
omits replicas=null "replicas:"
omits replicaCount=null "replicas:"
renders replicas=0 "replicas: 0"
for kind in persistence.enabled=false persistence.enabled=true zoneLabel=kubernetes.io/hostname; do
    renders "$kind" "whenUnsatisfiable: DoNotSchedule"
    renders "$kind" "nodeTaintsPolicy: Honor"
    omits "$kind" ScheduleAnyway
done
# A machine without this label would get no pod at all.
with "zoneLabel: rack"
has "topologyKey: rack maxSkew: 1 whenUnsatisfiable: ScheduleAnyway"
renders config.session.cookie.secure=false 'REPLICA__SESSION__COOKIE__SECURE, value: "false"'
renders "$SIDECAR,config.resp.final={sess:*,session:*}" 'FINAL, value: "sess:*,session:*"'
renders securityContext.readOnlyRootFilesystem=false "readOnlyRootFilesystem: false"
renders "networkPolicy.visitors[0].ipBlock.cidr=10.0.0.0/8" "cidr: 10.0.0.0/8"
renders monitoring.enabled=true 'Sessions of default/my-service'
# Helm reads the numbers of a file as floats.
echo "config: {limits: {outbox_sessions_max: 1000000}}" >"$scratch/values.yaml"
render --values="$scratch/values.yaml" >"$scratch/objects"
grep -qF '"1000000"' "$scratch/objects" || fail "a million is no whole number"

for kind in persistence.enabled=false persistence.enabled=true "$SIDECAR"; do
    renders "$kind" "minReadySeconds: 20"
done
renders minReadySeconds=90 "minReadySeconds: 90"
renders minReadySeconds=0 "minReadySeconds: 0"
# The value is also missing after `helm upgrade --reuse-values` from an earlier chart.
renders minReadySeconds=null "minReadySeconds: 20"
refuses minReadySeconds=20s "minReadySeconds"
refuses minReadySeconds=600 "599"
# Only a StatefulSet before Kubernetes 1.34 ignores the setting, and needs a late probe.
for kind in sidecar.enabled=false "$SIDECAR"; do
    with "{persistence: {enabled: true}, minReadySeconds: 30}" --set="$kind" --kube-version=1.33.4-eks-1
    has "initialDelaySeconds: 30 periodSeconds: 2"
    with "persistence: {enabled: true}" --set="$kind" --kube-version=1.34.0-eks-1
    lacks "initialDelaySeconds"
    with "persistence: {enabled: false}" --set="$kind" --kube-version=1.33.4
    lacks "initialDelaySeconds"
done

# Probes must also reach a pod that has only IPv6.
renders sidecar.enabled=false 'args: ["[::]:8080"]'
renders "$SIDECAR" 'REPLICA__APP__HTTP, value: "[::]:7002"'

# Any number of pods can shrink to one, which `cluster.expect` would keep from serving.
for count in null 1 3; do
    omits "replicas=$count" "EXPECT"
done
renders config.cluster.expect=2 'EXPECT, value: "2"'
# With "refuse", a node does not start without it.
readonly REFUSE=config.cluster.without_majority=refuse
for count in 1 3 6; do
    renders "$REFUSE,replicas=$count" "EXPECT, value: \"$count\""
done
renders "env[0].name=REPLICA__CLUSTER__WITHOUT_MAJORITY,env[0].value=refuse" 'EXPECT, value: "3"'
omits "$REFUSE,config.cluster.expect=2" 'EXPECT, value: "3"'
omits "$REFUSE,replicas=0" "EXPECT"
refuses "$REFUSE,replicas=null" "Set config.cluster.expect"
renders "$REFUSE,replicas=null,config.cluster.expect=5" 'EXPECT, value: "5"'
with "{replicas: '', env: [{name: REPLICA__CLUSTER__EXPECT, value: '5'}]}" --set="$REFUSE"
lacks "EXPECT, value"
renders "$SIDECAR" "unhealthyPodEvictionPolicy: IfHealthyBudget"

with "{replicaCount: 5, fullnameOverride: shop, monitoring: {enabled: true}, image: shop:1}"
has "replicas: 5"
has "SEEDS, value: shop-nodes"
lacks "my-service"
with "{image: {repository: 'registry:5000/shop', tag: 20260101, pullPolicy: Always}, command: [serve]}"
has 'image: registry:5000/shop:20260101 imagePullPolicy: Always command: ["serve"] ports:'
with "{image: {repository: shop@sha256:0f}, sidecar: {enabled: true, image: {repository: node}}, command: [serve]}"
has "image: shop@sha256:0f command: - serve"
has "image: node:$(sed -n 's/^appVersion: //p' configs/helm/Chart.yaml) "
values="an image without a tag"
if helm template configs/helm --set=image.repository=registry:5000/shop 2>&1 | flatten; then
    fail "the chart accepts $values"
fi
has "image.tag is missing"
refuses_file "image: {repository: shop, tag: 1.10}" "image.tag is read as the number 1.1,"
refuses_file "sidecar: {enabled: true, image: {repository: node, tag: 0.30}}" "sidecar.image.tag is read"
with "image: {repository: shop, tag: '1.10'}"
has "image: shop:1.10 "
with "image: {repository: shop}" --set=image.tag=1.10
has "image: shop:1.10 "
with "image: {repository: shop, tag: 1.10.0}"
has "image: shop:1.10.0 "
with "image: {repository: shop, tag: 1}"
has "image: shop:1 "
with "image: {repository: shop, tag: '1.0'}"
has "image: shop:1.0 "
with "image: {repository: shop}" --set=image.tag=7
has "image: shop:7 "

with "initContainers: [{name: migrate}]"
has "initContainers: - name: migrate containers:"
with "{initContainers: [{name: migrate}], sidecar: {volumeMounts: [{name: ca, mountPath: /ca}]}}" \
    --set="$SIDECAR,persistence.enabled=true"
has "initContainers: - name: migrate - name: sessions"
has "volumeMounts: - {name: data, mountPath: /data} - mountPath: /ca name: ca"

for kind in sidecar.enabled=false "$SIDECAR"; do
    with "persistence: {enabled: true}" --set="$kind"
    has "runAsUser: 65532"
    has "fsGroup: 65532"
    with "{persistence: {enabled: true}, podSecurityContext: {runAsUser: null, fsGroup: null}}" --set="$kind"
    lacks "runAsUser"
    lacks "fsGroup:"
    has "runAsNonRoot: true"
done

with "resources: {requests: {memory: 2Gi}}"
has "limits: memory: 2Gi requests: cpu: 250m memory: 2Gi"
with "sidecar: {resources: {requests: {memory: 1100M}, limits: {cpu: 0.1}}}" --set="$SIDECAR"
has "limits: cpu: 0.1 memory: 1100M requests: cpu: 0.1 memory: 1100M"
with "resources: {requests: {memory: 1024Mi}, limits: {cpu: 1}}"
has "limits: cpu: 1 memory: 1Gi requests: cpu: 250m memory: 1024Mi"

with "zoneLabel: topology.kubernetes.io/zone" --kube-version=1.34.2
has "fieldPath: spec.nodeName"
has "topologyKey: topology.kubernetes.io/zone"
with "zoneLabel: topology.kubernetes.io/zone" --kube-version=1.35.0-eks-1
has "metadata.labels['topology.kubernetes.io/zone']"
with "{zoneLabel: topology.kubernetes.io/zone, podLabels: {topology.kubernetes.io/zone: a}}" --kube-version=1.34.2
has "metadata.labels['topology.kubernetes.io/zone']"

# A pod is ready only after its startup probe, so that probe can guard a rollout too.
with "{readinessProbe: {tcpSocket: {port: http}}, startupProbe: {failureThreshold: 30}}"
has "startupProbe: failureThreshold: 86400 httpGet: path: /health port: http"
with "sidecar: {readinessProbe: {httpGet: {path: /live}}}" --set="$SIDECAR"
has "startupProbe: failureThreshold: 86400 httpGet: path: /health port: health"
with "readinessProbe: {periodSeconds: 5}"
has "startupProbe: failureThreshold: 600 httpGet: path: /live port: http periodSeconds: 1"
with "{readinessProbe: {httpGet: {path: /ready}}, startupProbe: {httpGet: {path: /alive}}}"
has "startupProbe: failureThreshold: 600 httpGet: path: /alive"
with "{readinessProbe: {httpGet: {path: /api/health}}, livenessProbe: {exec: {command: [check]}}}"
has "startupProbe: failureThreshold: 86400 httpGet: path: /health port: http periodSeconds: 1"
has "readinessProbe: httpGet: path: /api/health port: http periodSeconds: 2"
has "livenessProbe: exec: command: - check failureThreshold: 6 timeoutSeconds: 5"
with "{livenessProbe: {httpGet: {path: /health, port: http}}, sidecar: {startupProbe: {periodSeconds: 3}}}" --set="$SIDECAR"
has "livenessProbe: httpGet: path: /health port: http readinessProbe: periodSeconds: 2 tcpSocket: port: http"
has "path: /live port: health periodSeconds: 3"
with "{terminationGracePeriodSeconds: 200, lifecycle: {preStop: {sleep: {seconds: 61}}}}" --set="$SIDECAR"
has "terminationGracePeriodSeconds: 200"
has "lifecycle: preStop: sleep: seconds: 61"

# As a dependency, with its values in the file of the parent.
values="a parent chart"
mkdir -p "$scratch/parent/charts"
cp -r configs/helm "$scratch/parent/charts/replica"
echo "{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: replica, version: '*', condition: replica.enabled}]}" \
    >"$scratch/parent/Chart.yaml"
echo "replica: {enabled: true, image: {repository: shop, tag: v1}, replicas: '', podSecurityContext: {runAsUser: ''},
    persistence: {enabled: true}}" \
    >"$scratch/parent/values.yaml"
helm template "$scratch/parent" | flatten
has "image: shop:v1"
lacks "replicas:"
lacks "runAsUser"
helm template "$scratch/parent" --set=replica.enabled=false | flatten
lacks "kind:"

# Each block of YAML in the manual is a file of values.
awk -v folder="$scratch" '/^```$/ {file = ""} file {print >file} /^```yaml$/ {file = folder "/manual-" NR}' \
    docs/operate/kubernetes.md
for values in "$scratch"/manual-*; do
    render --values="$values" >/dev/null || fail "the chart refuses values of the manual: $(cat "$values")"
done

# The alerts of a release pass the tests of alerts.yml with the metrics of that release.
render --set=monitoring.enabled=true --show-only=templates/alerts.yaml |
    sed -e '1,/^spec:/d' >"$scratch/alerts.yml"
sed -e 's|{instance=|{job="default/my-service", instance=|' \
    -e 's|{instance: |{job: default/my-service, instance: |' \
    configs/prometheus/alerts_test.yml >"$scratch/own.yml"
promtool test rules "$scratch/own.yml" || fail "the alerts of the chart"
if sed 's|replica_[a-z_]*{job="default/my-service"||g' "$scratch/alerts.yml" | grep replica_; then
    fail "an alert would fire for other releases too"
fi

((failures == 0)) && echo "chart: ok"
