#!/usr/bin/env bash
# Packs the crates that are published. The arguments are those of `cargo package`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

readonly RIGS=(
    bench benchmarks cluster-sim fuzz mutation processes protocol-sim races replica-test-support
    rust-apps scripts virtual-os
)
exec cargo package --workspace --allow-dirty "${RIGS[@]/#/--exclude=}" "$@"
