# shellcheck shell=bash disable=SC2154
# The steps for docs/use/frameworks.md, and for Socket.IO in websockets.md. They use the functions and
# variables of embed.sh, and `visit_as`.

readonly SITES=(leptos loco dioxus salvo poem socketio tls)
readonly USERS=30
readonly IDLE_SECONDS=10
# A session may outlive its idle timeout by 5 s, the interval at which its uses are recorded.
readonly EXPIRED_SECONDS=$((IDLE_SECONDS + 5 + 3))
# With these arguments, curl posts like a form without scripts.
readonly PLAIN_FORM=(--header 'Accept: text/html' --referer /)
readonly FRONT_END=https://app.example.com

# sites_with_frameworks [SITE]…
sites_with_frameworks() {
    (($# > 0)) || set -- "${SITES[@]}"
    echo "== the sites with other frameworks"
    unset "${!REPLICA__@}" RUST_LOG
    build_sites "$@"
    # shellcheck source=/dev/null
    source <(block README.md REPLICA__CLUSTER__SEEDS | grep ^export | grep -v PERSISTENCE)
    # Each site begins without sessions.
    export REPLICA__PERSISTENCE__ENABLED=false
    follow REPLICA__REPLICATION__MODE
    # Long enough to see that a node drains.
    export REPLICA__NODE__DRAIN_GRACE=3s
    local site nodes
    for site; do
        echo "== $site on three nodes"
        scheme=http
        unset CURL_CA_BUNDLE
        if [[ $site == tls ]]; then
            scheme=https
            export CURL_CA_BUNDLE=$PWD/site.pem
        fi
        REPLICA__SESSION__IDLE_TIMEOUT=${IDLE_SECONDS}s start_site
        only_visitors_stay_signed_in
        stop_site
        start_site
        logins_and_logouts
        [[ $(type -t "traps_of_$site") != function ]] || "traps_of_$site"
        users_outlive_restarts
        stop_site
        rm "$work/$site.log"
    done
}

# build_sites SITE…: one project, so that the sites share their dependencies.
build_sites() {
    local here=$repo/scripts/frameworks site
    new_project frameworks
    add_dependencies docs/use/add.md "--no-default-features"
    cargo add async-trait futures-util serde serde_json tower --features serde/derive,tower/util
    # Dioxus compiles the body of a server function only with this feature.
    printf '[features]\ndefault = ["server", "ssr"]\nserver = []\nssr = []\n[lib]\nname = "sites"\n' >>Cargo.toml
    rm src/main.rs
    mkdir src/bin
    cp "$here/shared.rs" src/lib.rs
    for site; do
        add_site >"src/bin/$site.rs"
        cat "$here/$site.rs" >>"src/bin/$site.rs"
    done
    cargo build --keep-going
    cargo tree --depth 1 --prefix none | grep -E '^(leptos|loco-rs|dioxus|salvo|poem|socketioxide|axum-server) '
}

# Adds what the site needs to the project, and prints its code from the manual.
add_site() {
    case $site in
    leptos)
        cargo add leptos@0.8 --features ssr
        cargo add leptos_router@0.8 --features ssr
        cargo add leptos_axum@0.8
        block docs/use/frameworks.md 'use leptos'
        ;;
    loco)
        cargo add loco-rs@~1.2 --no-default-features --features cli
        configure_loco
        local trusting
        trusting=$(grep -oP 'SameOriginLayer::new\(\)\.trust\("[^"]+"\)' "$repo/docs/use/frameworks.md") ||
            fail "the section for Loco trusts no front end"
        block docs/use/frameworks.md 'use loco_rs' |
            sed -e "s|SameOriginLayer::new()|$trusting|" -e "/Your other hooks/r $here/loco_hooks.rs"
        ;;
    dioxus)
        cargo add dioxus@0.7 --no-default-features --features minimal,fullstack,server
        mkdir public
        export DIOXUS_PUBLIC_PATH=$PWD/public
        block docs/use/frameworks.md 'use dioxus'
        ;;
    salvo)
        cargo add salvo@~1.1 --no-default-features --features server,server-handle,http1,tower-compat
        cat "$repo/docs/use/examples/salvo.rs"
        ;;
    poem)
        cargo add poem@~3.1 --features tower-compat
        cat "$repo/docs/use/examples/poem.rs"
        ;;
    socketio)
        cargo add socketioxide@0.18
        # It runs the client's lines.
        command -v node >/dev/null || (source "$repo/.ci/tools.sh" && apt_get update && apt_get install nodejs)
        block docs/use/websockets.md 'use socketioxide'
        ;;
    tls)
        cargo add axum-server@0.9 --features tls-rustls-no-provider
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=site \
            -addext subjectAltName=IP:127.0.0.1 -keyout site.key -out site.pem 2>/dev/null
        block docs/use/frameworks.md 'use axum_server'
        ;;
    *) fail "there is no site $site; choose from: ${SITES[*]}" ;;
    esac
}

configure_loco() {
    mkdir config
    {
        block docs/use/frameworks.md override_filter
        printf '  enable: true\n  level: info\n  format: compact\n'
        echo 'workers: { mode: ForegroundBlocking }'
        printf 'server:\n  port: 0\n  host: http://127.0.0.1\n  binding: 127.0.0.1\n  middlewares:\n'
        echo "    cors: { enable: true, allow_origins: ['$FRONT_END'], allow_credentials: true,"
        echo '      allow_headers: [content-type], allow_methods: [GET, POST] }'
    } >config/production.yaml
    export LOCO_ENV=production
}

# start_node NODE
start_node() {
    local arguments=()
    [[ $site != loco ]] || arguments=(start --port "$ports$1")
    ADDRESS=127.0.0.1:$ports$1 REPLICA__NODE__LISTEN=127.0.0.1:$ports$1 \
        "target/debug/$site" "${arguments[@]}" >>"$work/$site.log" 2>&1 &
    nodes[$1]=$!
}

# is_healthy NODE
is_healthy() {
    [[ $(visit "$1" /health) == ok ]]
}

wait_for_site() {
    local node
    for node in 1 2 3; do
        wait_for "node $node of $site is healthy" is_healthy "$node"
    done
}

start_site() {
    local node
    rm -rf browsers
    for node in 1 2 3; do
        start_node "$node"
    done
    wait_for_site
    grep -q "member of the cluster.*primary-backup" "$work/$site.log" || fail "the mode is not primary-backup"
}

stop_site() {
    kill -KILL "${nodes[@]}"
    wait "${nodes[@]}" 2>/dev/null || true
    nodes=()
}

# status_for USER NODE PATH [ARGUMENT]…
status_for() {
    visit_as "$@" --no-fail --output /dev/null --write-out '%{http_code}'
}

# log_in USER NODE [ARGUMENT]…: prints the status.
log_in() {
    local body=(--data "user=$1")
    [[ $site != dioxus ]] || body=(--header 'Content-Type: application/json' --data "{\"user\":\"$1\"}")
    status_for "$1" "$2" /api/login "${body[@]}" "${@:3}"
}

# greeted USER NODE: prints the name by which the site greets that browser.
greeted() {
    visit_as "$1" "$2" / --retry 5 | grep -oP 'Hello, \K\w+' | sed -n 1p
}

only_visitors_stay_signed_in() {
    local node visits=0
    for node in 1 2 3; do
        log_in "visitor$node" "$node" >/dev/null
    done
    log_in idle 1 >/dev/null
    expect "before the idle timeout" idle "$(greeted idle 2)"
    if [[ $site == socketio ]]; then
        connect_socket idle
        wait_for "the socket of the idle tab works" socket_greets idle
    fi
    local until=$((SECONDS + EXPIRED_SECONDS))
    while ((SECONDS <= until)); do
        for node in 1 2 3; do
            [[ $(greeted "visitor$node" "$node") == "visitor$node" ]] || fail "a visitor of $site was signed out"
        done
        [[ $site != socketio ]] || use_socket idle
        visits=$((visits + 1))
        sleep 1
    done
    echo "  three visitors are signed in after $visits visits each"
    expect "after the idle timeout" guest "$(greeted idle 2)"
    [[ $site != socketio ]] || wait_for "the socket of the idle tab closes" socket_closes idle
}

logins_and_logouts() {
    local node
    expect "a login" 200 "$(log_in ada 1)"
    log_in locked 1 >/dev/null
    expect "after a login that fails after sign_in" guest "$(greeted locked 2)"
    log_in locked 1 "${PLAIN_FORM[@]}" >/dev/null
    expect "after the same with a plain form" guest "$(greeted locked 2)"
    expect "a logout from another site" 403 \
        "$(status_for ada 2 /api/logout --request POST --header 'Sec-Fetch-Site: cross-site')"
    for node in 1 2 3; do
        expect "on node $node" ada "$(greeted ada "$node")"
    done
    cp -r browsers/ada browsers/copy
    expect "a logout" 200 "$(status_for ada 2 /api/logout --request POST)"
    for node in 1 2 3; do
        wait_for "node $node refuses the cookies from before the logout" is_copy_refused "$node"
    done
    expect "after the logout" guest "$(greeted ada 3)"
    [[ $site =~ ^(salvo|poem|tls)$ ]] || expect "/live" ok "$(visit 1 /live)"
}

# is_copy_refused NODE
is_copy_refused() {
    [[ $(curl --silent --max-time 20 --cookie browsers/copy/other "$scheme://127.0.0.1:$ports$1/") == *"Hello, guest."* ]]
}

# expect_all_users WHEN NODE…
expect_all_users() {
    local user node kept=0
    for ((user = 1; user <= USERS; user++)); do
        for node in "${@:2}"; do
            [[ $(greeted "user$user" "$node") == "user$user" ]] || continue 2
        done
        kept=$((kept + 1))
    done
    expect "users who are signed in $1" "$USERS" "$kept"
}

# is_draining NODE
is_draining() {
    [[ $(status_for balancer "$1" /health) == 503 ]]
}

users_outlive_restarts() {
    local user node
    for ((user = 1; user <= USERS; user++)); do
        log_in "user$user" $((user % 3 + 1)) >/dev/null
    done
    for node in 1 2 3; do
        kill "${nodes[node]}"
        wait_for "node $node tells the balancer that it drains" is_draining "$node"
        expect_clean_end "${nodes[node]}"
        start_node "$node"
        wait_for "node $node serves again" visit "$node" /health
    done
    if [[ $site == tls ]] && grep -q "closing requests" "$work/$site.log"; then
        fail "the server has ignored the drain"
    fi
    expect_all_users "after a rolling restart" 1 2 3
    wait_for_site
    kill -KILL "${nodes[3]}"
    wait "${nodes[3]}" 2>/dev/null || true
    unset 'nodes[3]'
    expect_all_users "after a crash" 1 2
}

traps_of_leptos() {
    local attempt token
    expect "the status of a failed plain form" 302 "$(log_in locked 1 "${PLAIN_FORM[@]}")"
    expect "a login with a plain form" 302 "$(log_in grace 1 "${PLAIN_FORM[@]}")"
    expect "after it" grace "$(greeted grace 2)"
    for attempt in 1 2 3; do
        expect_part "a wrong code" "Attempt $attempt has failed." \
            "$(visit_as grace "$attempt" /api/confirm --no-fail --data code=0)"
    done
    token=$(visit_as guest 1 /form | grep -oP 'Token \K[^.]+' | sed -n 1p)
    expect "a guest's first form" 200 "$(status_for guest 2 /api/submit --data-urlencode "csrf=$token")"
    expect_part "the next page" "Saved." "$(visit_as guest 3 /form)"
    expect_part "the page after it" "No message." "$(visit_as guest 1 /form)"
}

traps_of_loco() {
    expect "a guest, with Loco's Result" 401 "$(status_for guest 1 /api/account)"
    expect "a login from another origin" 403 "$(log_in grace 1 --header 'Origin: https://other.example.com')"
    expect_part "a login from the front end" "access-control-allow-origin: $FRONT_END" \
        "$(visit_as grace 1 /api/login --data user=grace --header "Origin: $FRONT_END" \
            --header 'Sec-Fetch-Site: same-site' --dump-header -)"
    local token
    token=$(visit_as grace 2 /api/account)
    expect "a wrong CSRF token" 403 "$(status_for grace 3 /api/account --data wrong)"
    expect "the right one" 200 "$(status_for grace 3 /api/account --data "$token")"

    REPLICA__NODE__LISTEN=127.0.0.1:${ports}1 target/debug/loco task >>"$work/loco.log" 2>&1 ||
        fail "the command for tasks fails beside a node"
    REPLICA__CLUSTER__SECRET=$(openssl rand -hex 32) start_node 4
    wait_for "the log warns of another secret" grep -q 'WARN.*refused.*another cluster.secret' "$work/loco.log"
    echo "  the log warns of another secret"
    kill -KILL "${nodes[4]}"
    wait "${nodes[4]}" 2>/dev/null || true
    unset 'nodes[4]'
}

# connect_socket USER: connects to node 1 by polling.
connect_socket() {
    local path='/socket.io/?EIO=4&transport=polling' id
    id=$(visit_as "$1" 1 "$path" | grep -oP '"sid":"\K[^"]+')
    echo "$path&sid=$id" >"browsers/$1/socket"
    : >"browsers/$1/packets"
    send_packet "$1" 40
    wait_for "the socket of $1 connects" socket_connects "$1"
}

# socket_connects USER
socket_connects() {
    poll_socket "$1"
    grep -q '^40' "browsers/$1/packets"
}

# send_packet USER PACKET
send_packet() {
    visit_as "$1" 1 "$(<"browsers/$1/socket")" --no-fail --data "$2" >/dev/null
}

# poll_socket USER: adds the next packets to the user's file. It answers a ping, so that the server has
# no other reason than the session to close the connection.
poll_socket() {
    local packets
    packets=$(visit_as "$1" 1 "$(<"browsers/$1/socket")" --no-fail | tr '\036' '\n')
    echo "$packets" >>"browsers/$1/packets"
    if grep -qx 2 <<<"$packets"; then
        send_packet "$1" 3
    fi
}

# is_socket_closed USER: the packet 41 disconnects the client, and the server may then forget it.
is_socket_closed() {
    grep -qE '^41$|Session ID unknown' "browsers/$1/packets"
}

# use_socket USER: sends an event, and polls for the answer.
use_socket() {
    send_packet "$1" '42["who"]'
    poll_socket "$1"
}

# socket_greets USER
socket_greets() {
    use_socket "$1"
    grep -qxF "42[\"user\",\"$1\"]" "browsers/$1/packets"
}

# socket_closes USER
socket_closes() {
    is_socket_closed "$1" || use_socket "$1"
    is_socket_closed "$1"
}

# Runs the client's lines of the manual, with the reason that Socket.IO gives for the packet 41. Prints
# when they connect again.
client_connects() {
    node --eval 'let when = "at once";
        setTimeout(() => (when = "after a pause"), 1000);
        const socket = {
            on: (event, listener) => event === "disconnect" && listener("io server disconnect"),
            connect: () => console.log(when),
        };'"$(block docs/use/websockets.md 'io server disconnect')"
}

# expect_socket_back USER WHEN: its socket is closed now.
expect_socket_back() {
    local until=$((SECONDS + PATIENCE_SECONDS))
    while is_socket_closed "$1"; do
        ((SECONDS < until)) || fail "the socket stays closed $2"
        expect "$2, the client connects" "after a pause" "$(client_connects)"
        connect_socket "$1"
        wait_for "the socket works or closes" socket_answers "$1"
    done
    echo "  the socket knows its user again"
}

# socket_answers USER
socket_answers() {
    is_socket_closed "$1" || socket_greets "$1"
}

# Prints a user whose session node 1 cannot read.
unavailable_user() {
    local user
    for ((user = 1; user <= USERS; user++)); do
        [[ $(status_for "tab$user" 1 /) == 503 ]] || continue
        echo "tab$user"
        return
    done
    fail "node 1 has all sessions"
}

sockets_come_back() {
    local user
    log_in renewed 1 >/dev/null
    connect_socket renewed
    wait_for "the socket knows its user" socket_greets renewed
    visit_as renewed 2 /api/renew --request POST
    wait_for "the socket closes after renew" socket_closes renewed
    expect_socket_back renewed "after renew"

    for ((user = 1; user <= USERS; user++)); do
        log_in "tab$user" $((user % 2 + 2)) >/dev/null
    done
    kill -STOP "${nodes[@]:2}"
    user=$(unavailable_user)
    connect_socket "$user"
    wait_for "the socket of an unavailable session closes" socket_closes "$user"
    kill -CONT "${nodes[@]:2}"
    expect_socket_back "$user" "after an outage"
    wait_for_site
}

traps_of_socketio() {
    sockets_come_back
    connect_socket guest
    wait_for "the socket of a guest closes" socket_closes guest
    log_in grace 1 >/dev/null
    connect_socket grace
    wait_for "the socket knows its user" socket_greets grace
    ! is_socket_closed grace || fail "the socket has closed before the logout"
    visit_as grace 2 /api/logout --request POST
    wait_for "the socket closes after a logout on another node" socket_closes grace
    echo "  the socket closes for a guest, and after a logout on another node"
}
