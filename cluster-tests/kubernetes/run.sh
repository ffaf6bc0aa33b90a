#!/usr/bin/env bash
# run.sh COMMAND…: runs a command beside a real Kubernetes, which ends with the command. It needs root.
#
# isolate.sh keeps Kubernetes apart from the host, and cluster.sh starts the programs.
set -euo pipefail
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

if (($# == 0 || EUID != 0)); then
    echo "usage, as root: $0 COMMAND…" >&2
    exit 2
fi

exec bash "$here/../isolate.sh" bash "$here/cluster.sh" "$@"
