#!/usr/bin/env bash
# Lints the chart in configs/helm, and checks the files that have another source: the manifests in
# configs/kubernetes, the chart's copy of the alerts, and its version. With --write, it updates them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../configs"

if [[ $# -gt 1 || ${1:---write} != --write ]]; then
    echo "usage: scripts/chart.sh [--write]" >&2
    exit 2
fi
readonly WRITES=$#
readonly IMAGE=--set=image=my-service:1
readonly VOLUMES=--set=persistence.enabled=true
readonly NO_VOLUMES=--set=persistence.enabled=false
readonly SIDECAR=--set=sidecar.enabled=true,sidecar.image=replica-node:1
new=$(mktemp)
trap 'rm -f "$new"' EXIT
outdated=()

# update FILE: compares the file with $new, or replaces it.
update() {
    if ((WRITES)); then
        cat "$new" >"$1"
    elif ! diff -u "$1" "$new"; then
        outdated+=("configs/$1")
    fi
}

# manifest FILE COMMENT HELM_ARGUMENT…
manifest() {
    local file=kubernetes/$1 comment=$2
    shift 2
    printf '%s\n#\n# scripts/chart.sh renders this file from the chart in configs/helm.\n' "$comment" >"$new"
    helm template my-service helm --kube-version=1.30.0 "$IMAGE" "$@" |
        sed -e '/^# Source: /d' -e '/^$/d' >>"$new"
    update "$file"
}

cat prometheus/alerts.yml >"$new"
update helm/files/alerts.yml

manifest service.yaml "\
# What the other manifests in this folder need. Apply this file and one of them:
#
#   kubectl create secret generic my-service --from-literal=secret=\"\$(openssl rand -hex 32)\"
#   kubectl apply -f service.yaml -f statefulset.yaml" \
    "$VOLUMES" --show-only=templates/service.yaml --show-only=templates/disruption-budget.yaml
manifest deployment.yaml "\
# Nodes without a disk: a crash of all pods signs everybody out. For a new site, take statefulset.yaml.
# It needs service.yaml." \
    --show-only=templates/workload.yaml "$NO_VOLUMES"
manifest statefulset.yaml "\
# Nodes with a disk: sessions also survive a stop of all pods. It needs service.yaml.
# Before Kubernetes 1.34, minReadySeconds has no effect here, so the readiness probe has an
# initialDelaySeconds. From 1.34 you can remove that delay, and pods then serve sooner." \
    --show-only=templates/workload.yaml "$VOLUMES"
manifest sidecar-statefulset.yaml "\
# An application in any language, with a node beside it that speaks the Redis protocol, and a disk.
# It needs service.yaml, and Kubernetes 1.30 or later. See statefulset.yaml on initialDelaySeconds." \
    --show-only=templates/workload.yaml "$SIDECAR" "$VOLUMES" --set=resources=null
manifest sidecar.yaml "\
# Sidecars without a disk: a stop of all pods signs everybody out. For a new site, take
# sidecar-statefulset.yaml. It needs service.yaml, and Kubernetes 1.30 or later." \
    --show-only=templates/workload.yaml "$SIDECAR" "$NO_VOLUMES" --set=resources=null

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' ../Cargo.toml)
sed -E "s/^(version|appVersion): .*/\1: $version/" helm/Chart.yaml >"$new"
update helm/Chart.yaml

helm lint --strict --quiet helm "$IMAGE" "$NO_VOLUMES" --set=monitoring.enabled=true
helm lint --strict --quiet helm "$IMAGE" "$SIDECAR" "$VOLUMES" --set=monitoring.enabled=true

if ((${#outdated[@]} > 0)); then
    echo "These files differ from their source: ${outdated[*]}." >&2
    echo "Change the source (the chart, configs/prometheus/alerts.yml or Cargo.toml), then run: bash scripts/chart.sh --write" >&2
    exit 1
fi
