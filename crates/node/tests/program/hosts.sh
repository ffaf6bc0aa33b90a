#!/usr/bin/env bash
# Usage: hosts.sh PROGRAM STORY, as root of new namespaces for the network, mounts and processes.
# Each node has a Redis port and a host of its own. Unlike loopback, such a host rations its answers
# that a port is closed, and can fall silent.
set -euo pipefail

readonly program=$1
readonly PATIENCE_SECONDS=60

on() {
    ip netns exec "host$1" "${@:2}"
}

# add_hosts COUNT
add_hosts() {
    local host
    mount -t tmpfs none /run
    ip link add switch up type bridge
    for host in $(seq "$1"); do
        ip netns add "host$host"
        ip link add "wire$host" up master switch type veth peer name eth0 netns "host$host"
        on "$host" ip address add "192.0.2.$host/24" dev eth0
        on "$host" ip link set eth0 up
        on "$host" ip link set lo up
    done
}

cut_off() {
    ip link set "wire$1" nomaster
}

reconnect() {
    ip link set "wire$1" master switch
}

start() {
    local settings=("REPLICA__NODE__NAME=n$1")
    # Fixed members keep no session log.
    ! grep -q seeds node.toml || settings+=("REPLICA__PERSISTENCE__DIR=n$1")
    ip netns exec "host$1" env "${settings[@]}" "$program" run >>"n$1.log" 2>&1 &
    processes[$1]=$!
}

kill_node() {
    kill -KILL "${processes[$1]}"
    wait "${processes[$1]}" 2>/dev/null || true
}

power_off() {
    cut_off "$1"
    kill_node "$1"
}

operate() {
    on "$1" "$program" "${@:2}" --node 127.0.0.1:7001
}

# answers HOST REPLY COMMAND…
answers() {
    [[ $(on "$1" redis-cli "${@:3}" 2>&1) == "$2"* ]]
}

health_has() {
    [[ $(on "$1" curl --noproxy '*' --silent http://127.0.0.1:8080/health) == *"$2"* ]]
}

wait_for() {
    local until=$((SECONDS + PATIENCE_SECONDS))
    until "$@"; do
        ((SECONDS < until)) || fail "waited in vain for: $*"
        sleep 0.1
    done
}

fail() {
    tail -n 15 n*.log >&2
    echo "$1" >&2
    exit 1
}

serves() {
    answers "$1" old GET key && answers "$1" OK SET other new
}

# list_has HOST COUNT
list_has() {
    local status
    status=$(operate "$1" status --json 2>/dev/null) || return
    [[ $(tr -d ' \n' <<<"$status" | grep -oP '"quorum":\[\K[^]]*' | tr , '\n' | wc -l) == "$2" ]]
}

# form COUNT CLUSTER: the second argument is a line for [cluster].
form() {
    local host
    printf '%s\n' '[node]' 'listen = "0.0.0.0:7001"' '[cluster]' "$2" '[resp]' \
        'listen = "127.0.0.1:6379"' '[app]' 'http = "127.0.0.1:8080"' >node.toml
    add_hosts "$1"
    for host in $(seq "$1"); do
        start "$host"
    done
    for host in $(seq "$1"); do
        wait_for list_has "$host" "$1"
    done
    wait_for answers 1 OK SET key old
    for host in $(seq "$1"); do
        wait_for serves "$host"
    done
}

form_three() {
    form 3 'seeds = ["192.0.2.1:7001", "192.0.2.2:7001", "192.0.2.3:7001"]'
}

# The first member decides.
form_two_fixed() {
    form 2 'members = { n1 = "192.0.2.1:7001", n2 = "192.0.2.2:7001" }'
}

two_of_three_are_killed() {
    form_three
    kill_node 1
    kill_node 2
    # Each write sends packets, which use up the answers of the two hosts.
    until list_has 3 1; do
        serves 3 || fail "the third node does not serve"
        ((SECONDS < 2 * PATIENCE_SECONDS)) || fail "the list keeps the killed nodes"
    done
    ! grep -q 'has stopped serving' n3.log || fail "the third node has withdrawn"
}

two_are_cut_apart() {
    form_two_fixed
    wait_for grep -q 'this cluster has two members' n2.log
    operate 2 status >printed || true
    grep -q 'n2 stops serving if the machine of n1' printed || fail "status names no deciding member"
    cut_off 2
    wait_for answers 2 LOADING GET key
    wait_for answers 1 OK SET cart milk
    answers 2 LOADING SET cart tea || fail "both nodes take writes"
    reconnect 2
    wait_for answers 2 milk GET cart
}

# lose_the_deciding_member COMMAND…
lose_the_deciding_member() {
    form_two_fixed
    power_off 1
    wait_for health_has 2 'members recover'
    operate 2 "$@"
    wait_for serves 2
}

the_deciding_member_is_removed() {
    lose_the_deciding_member members remove n1
}

the_other_member_is_recovered() {
    lose_the_deciding_member members recover --yes
}

two_of_three_are_removed() {
    form_three
    power_off 1
    power_off 2
    wait_for health_has 3 'members recover'
    wait_for operate 3 members remove n1
    serves 3 || wait_for operate 3 members remove n2
    wait_for serves 3
}

the_last_of_three_is_recovered_and_restarts() {
    form_three
    power_off 1
    power_off 2
    wait_for health_has 3 'members recover'
    operate 3 members recover --yes
    wait_for serves 3
    wait_for list_has 3 1
    kill -TERM "${processes[3]}"
    wait "${processes[3]}"
    start 3
    wait_for serves 3
}

one_of_three_is_recovered_after_a_power_cut() {
    form_three
    power_off 1
    power_off 2
    power_off 3
    reconnect 3
    start 3
    wait_for health_has 3 'members recover'
    operate 3 members recover --yes
    operate 3 restore --yes
    wait_for answers 3 OK SET other new
}

processes=()
"$2"
