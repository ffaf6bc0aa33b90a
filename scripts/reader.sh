# shellcheck shell=bash
# For the scripts that follow the manual like a reader. They define `fail`, PATIENCE_SECONDS, `repo`,
# and `programs`, the folder with the workspace's debug builds.
# shellcheck disable=SC2154

# expect WHAT WANTED FOUND
expect() {
    [[ $2 == "$3" ]] || fail "$1: expected \"$2\", got \"$3\""
    echo "  $1: $3"
}

# expect_part WHAT WANTED FOUND
expect_part() {
    [[ $3 == *"$2"* ]] || fail "$1: expected \"$2\" in \"$3\""
    echo "  $1: $2"
}

# wait_for WHAT COMMAND…: waits until the command succeeds.
wait_for() {
    local what=$1 until=$((SECONDS + PATIENCE_SECONDS))
    shift
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < until)) || fail "timed out after $PATIENCE_SECONDS s: $what"
        sleep 0.1
    done
}

# Gives the project the versions and settings of the workspace, and the folder in which it compiles.
# The project keeps its own features, so cargo reuses only dependencies whose features are the same.
share_dependencies() {
    cp -r "$repo/Cargo.lock" "$repo/.cargo" .
    printf '[profile.dev.package."*"]\ncodegen-units = 1\n' >>.cargo/config.toml
    export CARGO_BUILD_BUILD_DIR=${programs%/debug}
}
