#!/usr/bin/env bash
# The first process in the namespaces of run.sh: starts the control plane, kube-proxy, CoreDNS and three
# machines, and then runs its arguments. When it exits, the kernel ends all of them.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")

if (($$ != 1)); then
    echo "This script would change the host. Start it through run.sh." >&2
    exit 2
fi

# The folder with all state and logs. The scenarios refuse to run without this variable.
export CLUSTER_TESTS_KUBERNETES=/run/kubernetes
export KUBECONFIG=$CLUSTER_TESTS_KUBERNETES/kubeconfig
export KUBECACHEDIR=$CLUSTER_TESTS_KUBERNETES/cache
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

readonly MACHINES=(1 2 3)
# kubelet.yaml names this address as the name server.
readonly CONTROL_PLANE=10.77.0.10
readonly PODS=10.78.0.0/16
readonly SERVICES=10.79.0.0/24
readonly START_SECONDS_MAX=300

# The bridge has no ports, and there is no default route.
create_network() {
    ip link set lo up
    ip link add machines up type bridge
    ip address add "$CONTROL_PLANE/24" dev machines
    ip route add "$SERVICES" dev machines
    # Each pod gets a route of its own. The address of a pod that is gone is silent.
    ip route add blackhole "$PODS"
    sysctl -qw net.ipv4.ip_forward=1
}

create_credentials() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens
    openssl genrsa -out accounts.key 2048
    kubectl config set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
    kubectl config set-credentials admin --token="$token"
    kubectl config set-context test --cluster=test --user=admin
    kubectl config use-context test
}

start() {
    "$@" >"$1.log" 2>&1 &
}

wait_until() {
    until "$@" >wait.log 2>&1; do
        if ((SECONDS > START_SECONDS_MAX)); then
            tail ./*.log >&2
            echo "Kubernetes has not started: \`$*\` still fails. Its logs are above." >&2
            exit 1
        fi
        sleep 2
    done
}

start_control_plane() {
    local controller=(--kubeconfig=kubeconfig --leader-elect=false --secure-port=0)
    start etcd --data-dir=etcd
    start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$CONTROL_PLANE" \
        --cert-dir=certificates --token-auth-file=tokens --authorization-mode=RBAC \
        --service-cluster-ip-range="$SERVICES" --kubelet-preferred-address-types=InternalIP \
        --service-account-issuer=https://test.invalid --service-account-key-file=accounts.key \
        --service-account-signing-key-file=accounts.key
    wait_until kubectl get --raw /readyz
    start kube-controller-manager "${controller[@]}" --flex-volume-plugin-dir=plugins
    start kube-scheduler "${controller[@]}"
    start coredns -conf "$here/Corefile"
    # The scenarios poll the API over plain HTTP, which costs far less than a start of kubectl.
    start kubectl proxy --port=8001
}

start_machines() {
    local number
    for number in "${MACHINES[@]}"; do
        ip address add "10.77.0.$number/24" dev machines
        unshare --mount --uts --pid --kill-child --mount-proc \
            bash "$here/machine.sh" "machine-$number" "10.77.0.$number" "10.78.$number.0/24" \
            >"machine-$number.log" 2>&1 &
        # SIGKILL to this process ends the machine with all its pods.
        echo $! >"machine-$number.pid"
        disown
    done
    for number in "${MACHINES[@]}"; do
        wait_until kubectl wait --for=condition=Ready "node/machine-$number"
    done
    # The machines share one network, so one proxy serves them all. The size of the table of
    # connections is a setting of the host, and 0 leaves it alone.
    start kube-proxy --kubeconfig=kubeconfig --hostname-override=machine-1 --proxy-mode=nftables \
        --cluster-cidr="$PODS" --oom-score-adj=0 --conntrack-max-per-core=0
    wait_until nft list chain ip kube-proxy services
}

create_network
mkdir "$CLUSTER_TESTS_KUBERNETES"
pushd "$CLUSTER_TESTS_KUBERNETES" >/dev/null
create_credentials >/dev/null
start_control_plane
start_machines
popd >/dev/null
"$@"
