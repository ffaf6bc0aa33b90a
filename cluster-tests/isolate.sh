#!/usr/bin/env bash
# isolate.sh COMMAND…: runs a command apart from the host, with its own network, mounts, processes and
# control groups. No network device leads out. All that the command starts ends with it. It needs root.
set -euo pipefail

if (($# == 0 || EUID != 0)); then
    echo "usage, as root: $0 COMMAND…" >&2
    exit 2
fi

# One new control group in each hierarchy. The groups of all containers are below it.
groups=()

create_groups() {
    local controllers current hierarchy parent group
    while IFS=: read -r _ controllers current; do
        if [[ -n $controllers ]]; then
            hierarchy=$(findmnt -nf -o TARGET -t cgroup -O "$controllers") || continue
            parent=$hierarchy$current
        else
            # In version 2, only the root can both have processes and pass controllers on.
            parent=$(findmnt -nf -o TARGET -t cgroup2) || continue
        fi
        group=$parent/replica-isolated-$$
        mkdir "$group"
        groups+=("$group")
        if [[ $controllers == *cpuset* ]]; then
            cat "$parent/cpuset.cpus" >"$group/cpuset.cpus"
            cat "$parent/cpuset.mems" >"$group/cpuset.mems"
        fi
    done </proc/self/cgroup
}

# A new mount of a hierarchy shows only the control group from create_groups.
mount_own_groups() {
    local mounts target type options
    mounts=$(findmnt -nr -t cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS)
    while read -r target type options; do
        umount "$target"
        mount -t "$type" -o "$options" "$type" "$target"
        if [[ $type == cgroup2 ]]; then
            # A group with processes could pass no controllers on to the containers.
            mkdir "$target/system"
            echo $$ >"$target/system/cgroup.procs"
        fi
    done <<<"$mounts"
}

# The first process in the namespaces.
run_inside() {
    # This also hides the sockets of the host's own containerd and systemd.
    mount -n -t tmpfs -o mode=755 tmpfs /run
    mount_own_groups
    exec "$@"
}

enter_namespaces() {
    local group
    for group in "${groups[@]}"; do
        echo "$BASHPID" >"$group/cgroup.procs"
    done
    exec unshare --net --mount --uts --ipc --cgroup --pid --kill-child --mount-proc \
        bash -euo pipefail -c "$(declare -f mount_own_groups run_inside); run_inside \"\$@\"" isolate "$@"
}

clean_up() {
    local group
    jobs -pr | xargs -r kill -KILL
    for group in "${groups[@]}"; do
        # A group is busy until the kernel has ended its processes.
        for _ in {1..30}; do
            find "$group" -depth -type d -delete 2>/dev/null && continue 2
            sleep 1
        done
        echo "Cannot remove the control group $group. Remove it with rmdir." >&2
    done
}

trap clean_up EXIT
create_groups
# In the background, so that a signal ends the wait.
enter_namespaces "$@" &
wait $!
