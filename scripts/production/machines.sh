# shellcheck shell=bash
# Machines with their own systemd, sshd, disk and network namespace, on one bridge. Their disks are in
# the folder `disks`, as changes to the one in `tools`.
# shellcheck disable=SC2154 # follow.sh sets the variables.

# Differs from the network in the pages and in configs/, so that a forgotten address fails.
readonly NETWORK=10.76.0

create_network() {
    ip link set lo up
    ip link add machines up type bridge
    ip address add "$NETWORK.100/24" dev machines
    mkdir "$disks"
    ssh-keygen -q -t ed25519 -N '' -f "$disks/key"
}

# Reads none of the keys and settings of the host's user.
ssh() {
    command ssh -F none -i "$disks/key" -l admin -o IdentitiesOnly=yes -o IdentityAgent=none \
        -o BatchMode=yes -o ConnectTimeout=10 -o LogLevel=error \
        -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile="$disks/known_hosts" "$@"
}

# create_machine ADDRESS
create_machine() {
    local disk=$disks/$1 root=$disks/$1/root
    mkdir -p "$disk"/{changes,work,root}
    mount -t overlay -o "lowerdir=$tools/machine,upperdir=$disk/changes,workdir=$disk/work" overlay "$root"
    echo "machine-${1##*.}" >"$root/etc/hostname"
    echo "127.0.0.1 localhost machine-${1##*.}" >"$root/etc/hosts"
    : >"$root/etc/machine-id"

    chroot "$root" useradd --create-home --password '*' admin
    install -D -m 644 "$disks/key.pub" "$root/home/admin/.ssh/authorized_keys"
    echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"

    # apt has all packages already, and pip finds them on the disk.
    : >"$root/etc/apt/sources.list"
    cp -r "$tools/wheels" "$root/opt/wheels"
    printf '[install]\nno-index = true\nfind-links = /opt/wheels\ncompile = false\n' >"$root/etc/pip.conf"

    # The kernel outlives this machine, and would close its connections. One without power is silent.
    printf '#!/bin/sh\nip link set host0 down\nexec /sbin/poweroff "$@"\n' >"$root/usr/local/sbin/poweroff"
    chmod +x "$root/usr/local/sbin/poweroff"
}

# switch_on ADDRESS. systemd-nspawn keeps the machine from setting the clock and the kernel of the host.
switch_on() {
    local name=machine-${1##*.} hierarchy
    if [[ -e /run/netns/$name ]]; then
        ip link delete "$name"
        ip netns delete "$name"
    fi
    ip netns add "$name"
    ip link add "$name" up master machines type veth peer host0 address "$(hardware_address "$1")" netns "$name"
    ip -netns "$name" address add "$1/24" dev host0
    ip -netns "$name" link set host0 up
    ip -netns "$name" link set lo up
    (
        for hierarchy in $(findmnt -nr -t cgroup2 -o TARGET; findmnt -nr -t cgroup -O name=systemd -o TARGET); do
            hierarchy=$(mktemp -d "$hierarchy/$name.XXXX")
            echo "$BASHPID" >"$hierarchy/cgroup.procs"
        done
        exec systemd-nspawn --boot --directory "$disks/$1/root" --machine "$name" --register=no --keep-unit \
            --network-namespace-path "/run/netns/$name" --capability=CAP_NET_ADMIN \
            --resolv-conf=off --link-journal=no --console=read-only
    ) </dev/null >>"$disks/$1/console.log" 2>&1 &
    # The pages call `wait`.
    disown
}

# hardware_address ADDRESS: the same after each start, like that of a network card.
hardware_address() {
    printf '02:00:00:00:00:%02x' "${1##*.}"
}

# is_off ADDRESS
is_off() {
    [[ -z $(ip netns pids "machine-${1##*.}") ]]
}
