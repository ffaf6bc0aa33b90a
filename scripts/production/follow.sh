#!/usr/bin/env bash
# follow.sh TOOLS PAGE: runs the page from its step 2 on, and checks what it promises. run.sh starts it
# in the page's clone, as the first process in the namespaces of isolate.sh.
# shellcheck source=/dev/null
set -euo pipefail

if (($$ != 1)); then
    echo "This script would change the host. Start it through run.sh." >&2
    exit 2
fi

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
readonly repo page=$2 work=${PWD%/*}
# shellcheck disable=SC2034 # machines.sh uses them.
readonly tools=$1 disks=$work/disks
source "$repo/scripts/production/page.sh"
source "$repo/scripts/production/machines.sh"
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
export TMPDIR=$work PATH=$PATH:/usr/sbin

readonly SERVERS=("$NETWORK".{1,2,3})
readonly MACHINES=("${SERVERS[@]}" "$NETWORK.10")
readonly SITE=https://$NETWORK.10
readonly STEPS=6

if [[ $page == library ]]; then
    readonly UNITS=(my-service) GREETING='Hello, ada. Visit COUNT, theme light.'
else
    readonly UNITS=(replica-node my-app) GREETING='Visit COUNT.'
fi

print_logs() {
    local machine
    for machine in "${MACHINES[@]}"; do
        echo "-- $machine"
        ssh -n "$machine" sudo journalctl -n 30 -u haproxy "${UNITS[@]/#/-u}" ||
            tail "$work/disks/$machine/console.log"
    done
    tail -n 30 "$work"/{errors,output}
    echo "production: $page: FAILED"
}

# follow NUMBER: runs that step in this shell, with our addresses. Any command that fails ends the
# test, except the ssh that loses its machine.
follow() {
    echo "step $1"
    step "$1" | sed "s/=10\.0\.0\./=$NETWORK./g; /sudo poweroff/s/\$/ || ((\$? == 255))/" >"$work/commands"
    source "$work/commands" </dev/null >"$work/output" 2>"$work/errors"
}

# expect_visit ANSWER: the page's browser has kept its session, and every write to it.
expect_visit() {
    visits=$((visits + 1))
    expect "the answer" "${GREETING/COUNT/$visits}" "$1"
}

last_answer() {
    tail -n 1 "$work/output"
}

expect_three_ready() {
    expect "ready nodes" 3 "$(grep -c '^ok' "$work/output")"
}

# is_balanced COUNT: HAProxy sends requests to that many servers.
is_balanced() {
    local states
    states=$(ssh "$NETWORK.10" sudo socat - /run/haproxy/admin.sock <<<'show stat')
    [[ $(grep -c ",$NETWORK\..*,UP," <<<"$states") == "$1" ]]
}

# HAProxy takes turns, so three requests reach all servers.
visit_all() {
    wait_for "HAProxy uses all servers" is_balanced 3
    for _ in "${SERVERS[@]}"; do
        expect_visit "$(browse --silent "$SITE")"
    done
}

# Prints a line for each unit on each server, which changes when the unit starts.
invocations() {
    local server
    for server in "${SERVERS[@]}"; do
        ssh -n "$server" systemctl show --value --property InvocationID "${UNITS[@]}"
    done | grep .
}

# expect_all_restarted INVOCATIONS
expect_all_restarted() {
    local now
    now=$(invocations)
    expect "units that have restarted" $((3 * ${#UNITS[@]})) "$(grep -cvxF "$1" <<<"$now")"
}

# Prints an answer on each line.
browse_until_deployed() {
    until [[ -e $work/deployed ]]; do
        browse --silent --show-error --write-out '\n' "$SITE" 2>&1 || true
        sleep 0.1
    done
}

deploy_beside_a_visitor() {
    local before answer
    before=$(invocations)
    browse_until_deployed >"$work/answers" &
    follow 5
    touch "$work/deployed"
    wait $!
    expect_all_restarted "$before"
    [[ -s $work/answers ]] || fail "nobody has visited during the deploy"
    while read -r answer; do
        expect_visit "$answer" >/dev/null
    done <"$work/answers"
    echo "  requests during the deploy, all correct: $(wc -l <"$work/answers")"
}

# A step that fails has redirected the output.
exec 3>&2
trap '(($? == 0)) || print_logs >&3 2>&3' EXIT
expect "shell blocks, one for each step" "$STEPS" "$(grep -c '```sh' "$repo/docs/operate/first-$page.md")"
create_network
for machine in "${MACHINES[@]}"; do
    create_machine "$machine"
    switch_on "$machine"
done
for machine in "${MACHINES[@]}"; do
    wait_for "$machine boots" ssh -n "$machine" true
done

visits=0
follow 2
expect_three_ready
if [[ $page == sidecar ]]; then
    for server in "${SERVERS[@]}"; do
        expect_part "the status" "machine-${server##*.}-" "$(<"$work/output")"
    done
fi

follow 3
expect_visit "$(last_answer)"
grep -qF "The answer is \`$(last_answer)\`" "$repo/docs/operate/first-$page.md" ||
    fail "the page promises another answer"
expect "the user of HAProxy's worker" haproxy \
    "$(ssh -n "$NETWORK.10" 'stat -c %U /proc/$(pidof haproxy | cut -d " " -f 1)/task')"
visit_all

follow 4
expect_visit "$(last_answer)"
wait_for "the third machine is off" is_off "${SERVERS[2]}"
wait_for "HAProxy notices that" is_balanced 2
expect_visit "$(browse --silent "$SITE")"
switch_on "${SERVERS[2]}"
visit_all

deploy_beside_a_visitor
visit_all

before=$(invocations)
follow 6
expect_three_ready
expect_visit "$(last_answer)"
expect_all_restarted "$before"
visit_all
