#!/usr/bin/env bash
# Type-checks our libraries with the oldest versions that their manifests allow.
# Cargo.lock stays as it is: the check runs on a copy, in the target folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly PACKAGES='"crates/replica", "crates/replica-stores", "crates/session-conformance"'
folder="${CARGO_TARGET_DIR:-$PWD/target}/floors"

rm -rf "$folder/source"
mkdir -p "$folder/source"
cp -a Cargo.toml crates "$folder/source"
cd "$folder/source"

# Users get neither our programs nor the dependencies of our tests, which need newer versions.
sed -i "/^members = \[/,/^\]/c members = [$PACKAGES]" Cargo.toml
sed -i '/^\[profile\./,$d' Cargo.toml
find crates -name Cargo.toml -exec sed -i '/^\[dev-dependencies\]/,$d' {} +

# The option is unstable. Only the resolver gets it; the compiler stays the stable one.
RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions
# Our oldest tokio admits only versions of actix-server that do not compile with a later actix-rt.
cargo update actix-rt --precise 2.13.0
CARGO_TARGET_DIR="$folder/target" cargo check --locked --keep-going --workspace --all-features
echo "floors: ok"
