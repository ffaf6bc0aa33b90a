#!/usr/bin/env bash
# Prints the races of docs/reference/comparison.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo run -q -p races
