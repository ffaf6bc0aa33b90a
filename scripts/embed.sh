#!/usr/bin/env bash
# Follows README.md and the guides in docs/use like a new user: creates a project outside of this workspace, copies
# their code, and runs the commands as they are printed, on free ports. If a step fails, prints the
# logs and exits with an error.
#
# To save builds, it uses the node, the examples and the dependencies that the tests have built. With
# --long, cargo builds and installs them as printed, the library comes from the last commit with the
# newest dependencies, and the containers of `cargo x compose up` run too; that removes any that you
# have started. --long also builds and tests the site of docs/use/accounts.md; --accounts does only that.
# --frameworks builds and tests only the sites of docs/use/frameworks.md, and that for Socket.IO; further
# arguments choose among them.
# shellcheck source=/dev/null
set -euo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
readonly repo
readonly option=${1:-}
readonly PATIENCE_SECONDS=60

source "$repo/scripts/reader.sh"

work=$(mktemp -d)
scheme=http

finish() {
    local status=$?
    jobs -p | xargs -r kill -KILL 2>/dev/null || true
    if ((status != 0)); then
        [[ ! -e $work/containers.log ]] || in_clone README.md 'x compose down' || true
        tail -n +1 "$work"/*.log >&2 2>/dev/null || true
        # After the logs, because CI shows only the end.
        [[ ! -e $work/cause ]] || cat "$work/cause" >&2
        echo "embed: FAILED" >&2
    fi
    rm -rf "$work"
}
trap finish EXIT

fail() {
    echo "embed: $1" >>"$work/cause"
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

# rust_blocks PAGE
rust_blocks() {
    awk '/^```/ { on = /^```rust/; next } on' "$repo/$1"
}

# follow TEXT: runs the commands of that block of the README in this shell.
follow() {
    block README.md "$1" >"$work/commands"
    TMPDIR=$work source "$work/commands"
}

# cargo_command PAGE WORDS: prints the first command of the page that begins with cargo and these words.
cargo_command() {
    grep -om1 "cargo $2[^\`#]*" "$repo/$1" || fail "$1 has no command: cargo $2"
}

# in_clone PAGE WORDS: runs that command in the clone.
in_clone() {
    local command
    command=$(cargo_command "$1" "$2")
    (cd "$repo" && eval "$command")
}

# start PAGE WORDS [ARGUMENT]: starts that `cargo run` in the clone, in the background.
start() {
    local command
    command=$(cargo_command "$1" "$2")
    if [[ $option != --long ]]; then
        command=${command/cargo run -p replica-node --/\"\$programs\"/replica-node}
        command=${command/cargo run --example /\"\$programs\"/examples/}
    fi
    (cd "$repo" && eval "exec $command ${3:-}") &
}

# add_dependencies PAGE TEXT: runs the commands of that block with this clone instead of a copy from
# the network. Without an option, it names the folder, so that uncommitted changes count.
add_dependencies() {
    local commands
    commands=$(block "$1" "$2")
    [[ -z $option ]] || commands=${commands/REPOSITORY/\"file://\$repo\"}
    source <(echo "${commands/--git REPOSITORY replica-sessions/--path \"\$repo\"/crates/replica}")
}

# Prints each Rust block of the guides as a module with public items, such as `attributes_2`. The blocks
# that rustdoc ignores need other frameworks.
guide_modules() {
    awk '
        FILENAME ~ /accounts.md$/ { next }
        !on && /^#+ / { name = tolower($0); sub(/^#+ /, "", name); gsub(/[ -]/, "_", name); number = 0 }
        /^```rust/ && !/ignore/ { on = 1; printf "mod %s_%d {\n", name, ++number; next }
        /^```/ && on { on = 0; print "}" }
        on && /^(async fn|fn|const|mod|struct) / { printf "pub " }
        on { print }
    ' "$repo"/docs/use/*.md
}

# Prints the one file that a reader of the guide ends with: the program of the README, with the
# guide's change of its router, and all blocks of the guide after it.
pasted_guide() {
    local program change before after
    program=$(block README.md 'fn main')
    change=$(block docs/use/guide.md '.merge(')
    before=$(sed -n 's/^[- ]//p' <<<"$change")
    after=$(sed -n 's/^[+ ]//p' <<<"$change")
    [[ $program == *"$before"* ]] || fail "the README lacks the lines that the guide changes"
    echo "${program/"$before"/"$after"}"
    rust_blocks docs/use/guide.md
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

# visit NODE PATH [ARGUMENT]…: another browser than that of the README.
visit() {
    curl --silent --show-error --fail --max-time 20 --cookie other --cookie-jar other \
        "$scheme://127.0.0.1:$ports$1$2" "${@:3}"
}

# expect_clean_end PROCESS
expect_clean_end() {
    local status=0
    wait "$1" || status=$?
    expect "status of a node that was asked to end" 0 "$status"
}

# demo_has_three_nodes URL
demo_has_three_nodes() {
    local token state
    token=$(curl --silent --max-time 20 "$1" | grep -oP 'data-token="\K\w+')
    state=$(curl --silent --max-time 20 --header "demo-token: $token" "${1}demo/state")
    [[ $(grep -o '"phase":"up"' <<<"$state" | wc -l) == 3 ]]
}

demo() {
    echo "== the demo"
    TMPDIR=$work start README.md 'run -p' >"$work/demo.log" 2>&1
    wait_for "the demo prints its address" grep -q 'Open  *http' "$work/demo.log"
    local page
    page=$(grep -oPm1 'Open +\K\S+' "$work/demo.log")
    wait_for "the demo has three nodes" demo_has_three_nodes "$page"
    expect_part "its page" "Kill a server" "$(curl --silent --max-time 20 "$page")"
    kill $!
    expect_clean_end $!
}

say_and_hear() {
    visit 0 /say --data text=hello && grep -q "ada: hello" events
}

# use_example NAME: does what the first lines of that example suggest.
use_example() {
    local token
    case $1 in
    cart)
        token=$(visit 0 / | grep -oP '^.*?name=csrf value=\K[^>]+')
        expect_part cart "remove pears" "$(visit 0 /add --location --data "item=pears&csrf=$token")"
        ;;
    login)
        expect_part login "Hello, ada." "$(visit 0 /login --location --data 'user=ada&password=lovelace')"
        ;;
    devices)
        expect_part devices "(this one)" "$(visit 0 /login --location --data user=ada)"
        ;;
    chat)
        visit 0 /login --data user=ada
        # Its own copy, because each visit empties the file for a moment.
        cp other listener
        curl --silent --show-error --fail --no-buffer --max-time "$PATIENCE_SECONDS" --cookie listener \
            "http://127.0.0.1:${ports}0/events" >events &
        wait_for "a message arrives" say_and_hear
        visit 0 /logout --request POST
        wait $! || fail "the logout does not end the event stream"
        ;;
    jwt)
        token=$(visit 0 /login --data user=ada | grep -oP '"access":"\K[^"]+')
        expect jwt ada "$(visit 0 /me --header "Authorization: Bearer $token")"
        ;;
    *) fail "nothing uses the guide's example $1" ;;
    esac
}

examples() {
    echo "== the examples of the guides"
    local mentions mention name server
    mentions=$(cd "$repo" && grep -oP 'cargo run --example \K\w+' docs/use/*.md | grep -v ':job$')
    for mention in $mentions; do
        name=${mention#*:}
        start "${mention%:*}" "run --example $name" "127.0.0.1:${ports}0" >"$work/$name.log" 2>&1
        server=$!
        wait_for "$name serves" visit 0 /health
        use_example "$name"
        kill "$server"
        expect_clean_end "$server"
        rm other
    done
    start docs/use/writes.md "run --example job" >report 2>"$work/job.log"
    wait $!
    expect job "100 %: Q1 Q2 Q3 Q4" "$(<report)"
}

# expect_status STATUS PATH [ARGUMENT]…
expect_status() {
    expect "$2" "$1" "$(visit 0 "${@:2}" --no-fail --output /dev/null --write-out '%{http_code}')"
}

use_pasted_guide() {
    echo "== the guide in one file"
    DEMO_PASSWORD=lovelace target/debug/examples/pasted >"$work/pasted.log" 2>&1 &
    wait_for "it serves" visit 0 /health
    expect_status 401 /orders
    expect "the login" "Hello, ada." "$(visit 0 /login --location --data 'user=ada&password=lovelace')"
    expect_status 403 /logout --request POST --header 'Sec-Fetch-Site: cross-site'
    expect_status 403 /admin
    local path
    for path in / /shop /orders /address /settings; do
        expect_status 200 "$path"
    done
    kill $!
    expect_clean_end $!
    rm other
}

containers() {
    echo "== containers"
    local log=$work/containers.log balancer node left
    in_clone README.md 'x compose up' >"$log" 2>&1
    expect "nodes" 5 "$(grep -cP '^n\d +http' "$log")"
    balancer=$(grep -oP '^balancer +\K\S+' "$log")
    local browser=(curl --silent --fail --max-time 20 --cookie containers --cookie-jar containers)
    wait_for "the balancer serves" "${browser[@]}" "$balancer/login?user=ada"
    "${browser[@]}" "$balancer/incr" >/dev/null
    while read -r node; do
        expect "the count on $node" 1 "$("${browser[@]}" "$node/count")"
    done < <(grep -oP '^n\d +\K\S+' "$log")
    in_clone README.md 'x compose down'
    left=$(docker ps --all --quiet --filter label=replica.compose=yes)
    expect "containers that are left" "" "$left"
    rm "$log"
}

# three_nodes MODE
three_nodes() {
    echo "== three nodes, $1"
    # The README's browser keeps the cookies of the earlier steps, as it does for a user.
    rm -f other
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

    follow 127.0.0.1:8082 >"$work/$1-again.log" 2>&1
    grep -q "Hello, ada. Visit 2," "$work/$1-again.log" || fail "the login does not outlive a stop of all"
    wait
}

flask_beside_a_node() {
    echo "== Flask"
    mkdir "$work/python"
    pushd "$work/python" >/dev/null
    block docs/use/other-languages.md 'import Flask' >app.py
    # One line after another, because the last two do not end.
    local commands processes=()
    mapfile -t commands <<<"$(block docs/use/other-languages.md 'flask run')"
    bash -c "${commands[0]}" >"$work/pip.log" 2>&1
    for command in "${commands[@]:1}"; do
        PATH="$work/bin:$programs:$PATH" REPLICA__APP__HTTP=127.0.0.1:${ports}7 \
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

# new_project FOLDER: creates the README's project there, and enters it.
new_project() {
    mkdir "$work/$1"
    cd "$work/$1"
    # A separate target folder, because the profiles of the workspace do not apply to this project. It
    # is inside the workspace's folder, so that the next run can reuse it.
    export CARGO_TERM_QUIET=true CARGO_TARGET_DIR="${programs%/debug}/embed"
    export CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0
    add_dependencies README.md "--git REPOSITORY replica-sessions"
    ln -s "$CARGO_TARGET_DIR" target
}

# expect_provider NAME: the project and its tests have no other cryptography provider.
expect_provider() {
    expect "providers" "$1" "$(cargo tree --prefix none | grep -oP '^(ring|aws-lc-rs)(?= )' | sort -u)"
}

project_with_ring() {
    echo "== a project with ring"
    new_project ring
    add_dependencies docs/use/add.md "--no-default-features"
    add_dependencies docs/use/how-to.md "--features testing"
    [[ $option == --long ]] || cp "$repo/Cargo.lock" .
    expect_provider ring
}

source "$repo/scripts/accounts/steps.sh"
source "$repo/scripts/frameworks/steps.sh"

[[ $option =~ ^(|--long|--accounts|--frameworks)$ ]] ||
    fail "usage: cargo x embed [--long | --accounts | --frameworks [SITE]…]"
cd "$repo"
programs=$(realpath -m "${CARGO_TARGET_DIR:-target}/debug")
if [[ $option == --frameworks ]]; then
    ports=$(free_ports)
    sites_with_frameworks "${@:2}"
    echo "embed --frameworks: ok"
    exit
fi

# The tests of the workspace build these too, so after them this does nothing.
cargo build --quiet --workspace --bin replica-node --examples
if [[ $option == --accounts ]]; then
    ports=$(free_ports)
    site_with_accounts
    echo "embed --accounts: ok"
    exit
fi

# It takes longer than we wait for the demo.
[[ $option != --long ]] || cargo build --quiet -p replica-node

cd "$work"
ports=$(free_ports)
demo
examples
if [[ $option == --long ]]; then
    CARGO_INSTALL_ROOT=$work in_clone README.md install
    [[ -x bin/replica-node ]] || fail "cargo install has not installed replica-node"
    containers
fi

project_with_ring

echo "== a project in an empty folder"
new_project guide
block docs/operate/monitoring.md metrics_routes >metrics.rs
block README.md 'fn main' | sed '/tracing::info!/r metrics.rs' >src/main.rs
add_dependencies docs/use/guide.md "cargo add serde"
add_dependencies docs/use/apis.md "cargo add tower-http"
add_dependencies docs/use/how-to.md "--features testing"
# For a test with a paused clock. With --dev, tokio and all that needs it would be built twice.
cargo add tokio --features test-util
[[ $option == --long ]] || share_dependencies
mkdir examples tests
pasted_guide >examples/pasted.rs
cargo build
cargo build --example pasted
guide_modules | cat "$repo/scripts/guide_tests.rs" - >tests/guide.rs
cargo test --test guide --no-run

echo "== the guide"
if [[ $option == --long ]]; then
    documentation=$(cargo_command docs/use/guide.md doc)
    expect "the reference" "$CARGO_TARGET_DIR/doc/replica/index.html" "$(BROWSER='ls' bash -c "$documentation")"
fi
DEMO_PASSWORD=$(openssl rand -hex 8) timeout $((10 * PATIENCE_SECONDS)) \
    cargo test --test guide -- --nocapture >"$work/guide.log" 2>&1
grep -q 'signed in user="ada"' "$work/guide.log" || fail "the guide's audit prints no sign-in"
grep "^test result" "$work/guide.log"
use_pasted_guide

echo "== alone, with metrics and with settings that it does not read"
echo 'replication.ack = "all"' >node.toml
METRICS=127.0.0.1:${ports}9 REPLICA__PERSISTENCE__DIR=sessions cargo run >"$work/alone.log" 2>&1 &
wait_for "it serves" visit 0 /health
follow 'browse()' >answer 2>"$work/curl.log"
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
[[ $option != --long ]] || site_with_accounts
echo "embed: ok"
