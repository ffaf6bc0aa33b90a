#!/usr/bin/env bash
# Prints the races of docs/reference/comparison.md. The program is outside of the workspace, because only
# this report needs Redis clients.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo run -q --manifest-path cluster-tests/comparisons/races/Cargo.toml
