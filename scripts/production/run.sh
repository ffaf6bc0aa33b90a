#!/usr/bin/env bash
# run.sh TOOLS PAGE…: follows docs/operate/first-PAGE.md. `cargo x recipes production` fills the folder
# TOOLS, and calls this.
#
# Step 1 builds, and so needs the network but no root. follow.sh runs the others, apart from the host.
# To save time, the programs are debug builds of the working tree.
# shellcheck source=/dev/null
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
tools=$(realpath "$1")
readonly repo tools
source "$repo/scripts/production/page.sh"

cd "$repo"
programs=$(realpath -m "${CARGO_TARGET_DIR:-target}/debug")
export CARGO_TERM_QUIET=true
as_root=()
((EUID == 0)) || as_root=(sudo)
work=$(mktemp -d)
trap '"${as_root[@]}" rm -rf --one-file-system "$work"' EXIT

# Stands for `cargo build --release` in the current folder.
# shellcheck disable=SC2317,SC2329 # The page calls it.
build() {
    mkdir target
    if [[ $* == '--locked -p replica-node' ]]; then
        # With the features of the tests, so after them this does nothing.
        (cd "$repo" && cargo build --workspace --bin replica-node --examples)
        ln -s "$programs" target/release
    else
        # The same folder and settings as in embed.sh.
        (
            share_dependencies
            CARGO_TARGET_DIR=${programs%/debug}/embed CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 \
                cargo build "$@"
        )
        ln -s "${programs%/debug}/embed/debug" target/release
    fi
}

for page in "${@:2}"; do
    echo "== $page"
    mkdir -p "$work/$page/clone"
    cd "$work/$page/clone"
    ln -s "$repo/configs" "$repo/crates" .
    commands=$(step 1)
    commands=${commands/cargo build --release/build}
    # shellcheck disable=SC2016 # The page has this text.
    source <(echo "${commands/'--git "file://$CLONE" replica-sessions'/--path \"\$repo\"/crates/replica}")
    "${as_root[@]}" bash "$repo/cluster-tests/isolate.sh" \
        bash "$repo/scripts/production/follow.sh" "$tools" "$page"
done
