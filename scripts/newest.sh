#!/usr/bin/env bash
# Runs the tests of our libraries with the newest versions that their manifests allow, which a new
# project gets. Cargo.lock stays as it is: the tests run on a copy, in the target folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly PACKAGES='"crates/replica", "crates/replica-stores", "crates/session-conformance"'
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}/newest")

rm -rf "$folder/source"
mkdir -p "$folder/source"
cp -a .cargo Cargo.{toml,lock} ./*.md cluster-tests configs crates docs scripts "$folder/source"
cd "$folder/source"

# The crates that these packages depend on stay members. Some tests build examples of the whole
# workspace, which would otherwise compile all dependencies again, with other features.
sed -i "/^members = \[/,/^\]/c members = [$PACKAGES]" Cargo.toml

# Our `rust-version` does not hold a user's project back.
CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=allow cargo update
CARGO_TARGET_DIR="$folder/target" cargo test --locked --no-fail-fast --workspace
echo "newest: ok"
