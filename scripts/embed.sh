#!/usr/bin/env bash
# Follows README.md and the guide like a new user: creates a project outside of this workspace, copies
# their code, and runs the commands as they are printed, on free ports. If a step fails, prints the
# logs and exits with an error.
# With --only-build, it ends after the build.
# shellcheck source=/dev/null
set -euo pipefail
shopt -s expand_aliases

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
readonly repo
readonly PATIENCE_SECONDS=60

work=$(mktemp -d)

finish() {
    local status=$?
    jobs -p | xargs -r kill -KILL 2>/dev/null || true
    if ((status != 0)); then
        tail -n +1 "$work"/*.log >&2 2>/dev/null || true
        echo "embed: FAILED" >&2
    fi
    rm -rf "$work"
}
trap finish EXIT

fail() {
    echo "embed: $1" >&2
    exit 1
}

# block PAGE TEXT: prints the first code block of the page that contains this text, with our ports.
block() {
    awk -v text="$2" '
        /^```/ && on && index(lines, text) { printf "%s", lines; found = 1; exit }
        /^```/ { on = !on; lines = ""; next }
        { lines = lines $0 "\n" }
        END { exit !found }
    ' "$repo/$1" | sed -E "s/6379/${ports}8/g; s/(127\.0\.0\.1:|--port )(808|700)/\1$ports/g" ||
        fail "$1 has no block with: $2"
}

# follow TEXT: runs the commands of that block of the README in this shell.
follow() {
    block README.md "$1" >"$work/commands"
    source "$work/commands"
}

# add_dependencies PAGE TEXT: runs the commands of that block with this clone instead of a copy from
# the network, so that uncommitted changes count.
add_dependencies() {
    local commands
    commands=$(block "$1" "$2")
    source <(echo "${commands/--git REPOSITORY replica-sessions/--path \"\$repo\"/crates/replica}")
}

# Prints each Rust block of the guide as a module with public items, such as `attributes_2`.
guide_modules() {
    awk '
        !on && /^#+ / { name = tolower($0); sub(/^#+ /, "", name); gsub(/ /, "_", name); number = 0 }
        /^```rust/ { on = 1; printf "mod %s_%d {\n", name, ++number; next }
        /^```/ && on { on = 0; print "}" }
        on && /^(async fn|fn|const|struct) / { printf "pub " }
        on { print }
    ' "$repo/docs/guide.md"
}

# Prints all digits but the last of ten free ports, below the range that the system assigns.
free_ports() {
    local digits
    for _ in {1..100}; do
        digits=$((2000 + RANDOM % 1200))
        if ! grep -qf <(printf ':%04X \n' "$digits"{0..9}) /proc/net/{tcp,udp}*; then
            echo "$digits"
            return
        fi
    done
    fail "no free ports"
}

# expect WHAT WANTED FOUND
expect() {
    [[ $2 == "$3" ]] || fail "$1: expected \"$2\", got \"$3\""
    echo "  $1: $3"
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

# visit NODE PATH [ARGUMENT]…: another browser than that of the README.
visit() {
    curl --silent --show-error --fail --max-time 20 --cookie other --cookie-jar other \
        "http://127.0.0.1:$ports$1$2" "${@:3}"
}

# expect_clean_end PROCESS
expect_clean_end() {
    local status=0
    wait "$1" || status=$?
    expect "status of a node that was asked to end" 0 "$status"
}

# three_nodes MODE
three_nodes() {
    echo "== three nodes, $1"
    rm -f jar other
    follow REPLICA__CLUSTER__SEEDS >"$work/$1.log" 2>&1
    mapfile -t nodes <<<"$(jobs -pr)"
    for node in 1 2 3; do
        wait_for "node $node serves" visit "$node" /health
    done
    grep -q "member of the cluster.*$1" "$work/$1.log" || fail "the mode is not $1"
    grep -q "ignoring node.toml" "$work/$1.log" || fail "no warning names node.toml"

    expect "first visit, on the first node" "Hello, guest. Visit 1, theme light." "$(visit 1 /)"
    cp other planted
    visit 1 /login --data ada
    expect "after the login, on the second" "Hello, ada. Visit 2, theme light." "$(visit 2 /)"
    expect "again on the first" "Hello, ada. Visit 3, theme light." "$(visit 1 /)"
    expect "with the id before the login" 410 "$(curl --silent --output /dev/null \
        --write-out '%{http_code}' --cookie planted "http://127.0.0.1:${ports}2")"

    follow 'kill -KILL' >answer 2>"$work/curl.log"
    expect "after a crash" "Hello, ada. Visit 1, theme light." "$(<answer)"
    expect_clean_end "${nodes[0]}"
    expect_clean_end "${nodes[1]}"
}

flask_beside_a_node() {
    echo "== Flask"
    mkdir "$work/python"
    pushd "$work/python" >/dev/null
    block README.md 'import Flask' >app.py
    # One line after another, because the last two do not end.
    local commands processes=()
    mapfile -t commands <<<"$(block README.md 'flask run')"
    bash -c "${commands[0]}" >"$work/pip.log" 2>&1
    for command in "${commands[@]:1}"; do
        PATH="$programs:$PATH" REPLICA__APP__HTTP=127.0.0.1:${ports}7 \
            bash -c "exec env ${command% &}" >>"$work/flask.log" 2>&1 &
        processes+=($!)
    done
    wait_for "the node serves" visit 7 /health
    wait_for "Flask serves" visit 0 /
    expect "the second visit" "Visit 2." "$(visit 0 /)"
    kill "${processes[@]}"
    expect_clean_end "${processes[0]}"
    wait "${processes[1]}" || true
    popd >/dev/null
}

cd "$repo"
programs=$(realpath -m "${CARGO_TARGET_DIR:-target}/debug")
# The tests of the workspace build replica-node too, so after them this does nothing.
[[ ${1:-} == --only-build ]] || cargo test --quiet --workspace --test program --no-run

echo "== a project in an empty folder"
cd "$work"
ports=$(free_ports)
# A separate target folder, because the profiles of the workspace do not apply to this project. It is
# inside the workspace's folder, so that the next run can reuse it.
export CARGO_TERM_QUIET=true CARGO_PROFILE_DEV_DEBUG=0 CARGO_TARGET_DIR="$repo/target/embed"
add_dependencies README.md "--git REPOSITORY replica-sessions"
ln -s "$CARGO_TARGET_DIR" target
block docs/recipes.md metrics_routes >metrics.rs
block README.md 'fn main' | sed '/println!/r metrics.rs' >src/main.rs
add_dependencies docs/guide.md "cargo add serde"
add_dependencies docs/guide.md "--features testing"
cargo build
mkdir tests
guide_modules | cat "$repo/scripts/guide_tests.rs" - >tests/guide.rs
cargo test --test guide --no-run
[[ ${1:-} != --only-build ]] || exit 0

echo "== the guide"
DEMO_PASSWORD=$(openssl rand -hex 8) timeout $((10 * PATIENCE_SECONDS)) \
    cargo test --test guide -- --nocapture >"$work/guide.log" 2>&1
grep -q "ada signed in" "$work/guide.log" || fail "the guide's audit prints no sign-in"
grep "^test result" "$work/guide.log"

echo "== alone, with metrics and with settings that it does not read"
echo 'replication.ack = "all"' >node.toml
METRICS=127.0.0.1:${ports}9 REPLICA__PERSISTENCE__DIR=sessions cargo run >"$work/alone.log" 2>&1 &
wait_for "it serves" visit 0 /health
follow 'alias browse' >answer 2>"$work/curl.log"
expect "after the login" "Hello, ada. Visit 1, theme light." "$(<answer)"
expect "a metric" "replica_members 1" "$(visit 9 /metrics | grep '^replica_members')"
for setting in REPLICA__PERSISTENCE__DIR node.toml; do
    grep -q "ignoring $setting" "$work/alone.log" || fail "no warning names $setting"
done
kill $!
expect_clean_end $!

# No balancer has to notice a stop.
export REPLICA__NODE__DRAIN_GRACE=0s
flask_beside_a_node
three_nodes all-to-all
follow REPLICA__REPLICATION__MODE
three_nodes primary-backup
echo "embed: ok"
