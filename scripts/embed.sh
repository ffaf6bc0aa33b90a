#!/usr/bin/env bash
# Follows README.md like a new user: creates a project outside of this workspace with its commands,
# copies the program, runs it as two nodes with a secret, and uses both with the cookies of one
# browser. If a step fails, prints the logs of both nodes and exits with an error.
# With --only-build, it ends after the build.
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
readonly repo
readonly PATIENCE_SECONDS=60

work=$(mktemp -d)
nodes=()

finish() {
    local status=$?
    if ((${#nodes[@]} > 0)); then
        kill -KILL "${nodes[@]}" 2>/dev/null || true
    fi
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

# block KIND: prints the first code block of this kind after the heading "Use it" in the README.
block() {
    awk -v open="\`\`\`$1" '
        /^## Use it/ { here = 1 }
        on && $0 == "```" { exit }
        on { print }
        here && $0 == open { on = 1 }
    ' "$repo/README.md"
}

# free_port tcp|udp: finds a free port below the range that the system assigns automatically.
free_port() {
    local port
    for _ in {1..100}; do
        port=$((20000 + RANDOM % 12000))
        if ! grep -q "$(printf ':%04X ' "$port")" /proc/net/"$1" && [[ " ${taken:-} " != *" $port "* ]]; then
            taken="${taken:-} $port"
            chosen=$port
            return
        fi
    done
    fail "no free port"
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

browse() {
    curl --silent --show-error --fail --max-time 20 --cookie "$work/jar" --cookie-jar "$work/jar" "$@"
}

echo "== a project in an empty folder"
cd "$work"
commands=$(block sh)
[[ $commands == *"--git REPOSITORY replica-sessions"* ]] || fail "README.md does not add the library"
# This clone instead of a copy from the network, so that uncommitted changes count.
# shellcheck source=/dev/null
CARGO_TERM_QUIET=true source <(echo "${commands/--git REPOSITORY replica-sessions/--path \"\$repo\"/crates/replica}")
block rust >src/main.rs
grep -q 'fn main' src/main.rs || fail "README.md has no program"
# A separate target folder, because the profiles of the workspace do not apply to this project. It is
# inside the workspace's folder, so that the next run can reuse it.
CARGO_PROFILE_DEV_DEBUG=0 CARGO_TARGET_DIR="$repo/target/embed" cargo build --quiet
[[ ${1:-} != --only-build ]] || exit 0

echo "== two nodes"
free_port udp && quic1=$chosen
free_port udp && quic2=$chosen
free_port tcp && http1=$chosen
free_port tcp && http2=$chosen
cd "$work"
REPLICA__CLUSTER__SECRET=$(openssl rand -hex 32)
export REPLICA__CLUSTER__SECRET REPLICA__CLUSTER__SEEDS="127.0.0.1:$quic1,127.0.0.1:$quic2"
export REPLICA__SESSION__COOKIE__SECURE=false
# No balancer has to notice the stop.
export REPLICA__NODE__DRAIN_GRACE=1s
program="$repo/target/embed/debug/my-service"
REPLICA__NODE__LISTEN="127.0.0.1:$quic1" "$program" "127.0.0.1:$http1" >n1.log 2>&1 &
nodes+=($!)
REPLICA__NODE__LISTEN="127.0.0.1:$quic2" "$program" "127.0.0.1:$http2" >n2.log 2>&1 &
nodes+=($!)
first="http://127.0.0.1:$http1" second="http://127.0.0.1:$http2"
wait_for "the first node serves" curl --silent --fail --max-time 5 "$first/health"
wait_for "the second node serves" curl --silent --fail --max-time 5 "$second/health"

echo "== one session on both"
expect "first visit, on the first node" "Hello, guest. Visit 1, theme light." "$(browse "$first/")"
cp jar planted
browse --header 'Content-Type: text/plain' --data ada "$first/login"
expect "after the login, on the second" "Hello, ada. Visit 2, theme light." "$(browse "$second/")"
expect "again on the first" "Hello, ada. Visit 3, theme light." "$(browse "$first/")"
expect "with the id before the login" 410 \
    "$(curl --silent --output /dev/null --write-out '%{http_code}' --cookie planted "$second/")"

echo "== the end"
kill -TERM "${nodes[@]}"
for node in "${nodes[@]}"; do
    status=0
    wait "$node" || status=$?
    expect "status of a node that was asked to end" 0 "$status"
done
nodes=()
echo "embed: ok"
