#!/usr/bin/env bash
# Runs the tests of our libraries and one scenario with the newest versions that the manifests allow,
# which a new project gets. Cargo.lock stays as it is: all runs on a copy, in the target folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly PACKAGES='"crates/replica", "crates/replica-stores", "crates/session-conformance"'
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}/newest")

rm -rf "$folder/source"
mkdir -p "$folder/source"
cp -a .cargo Cargo.{toml,lock} ./*.md cluster-tests configs crates docs scripts "$folder/source"
cd "$folder/source"
export CARGO_TARGET_DIR="$folder/target"

# Leaves these members, and the crates that they depend on, with the newest dependencies. Some tests
# build examples of the whole workspace, which would otherwise compile all dependencies again, with
# other features.
update_for() {
    sed -i "/^members = \[/,/^\]/c members = [\n$1\n]" Cargo.toml
    # Our `rust-version` does not hold a user's project back.
    CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=allow cargo update
}

update_for "$PACKAGES"
cargo test --locked --no-fail-fast --workspace

# The extra pings depend on how quinn asks for the congestion window, which only this scenario
# notices. The simulator comes second, so that the tests above run without its features.
update_for '"cluster-tests/cluster-sim"'
cargo run --locked --package cluster-sim -- brief-cuts
echo "newest: ok"
