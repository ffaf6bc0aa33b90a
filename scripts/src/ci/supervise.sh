#!/usr/bin/env bash
# Runs the command of a step. Ends it and its children when the standard input closes: at the time
# limit, or because the runner was interrupted or killed. The command writes to the standard error;
# the standard output has only the processor times.
command=$1
uses_spare_time=$2

# Time for a step to remove its containers.
readonly GRACE_SECONDS=10

if [[ $uses_spare_time == true ]]; then
    # A process that is only nice still keeps others from moving to its core.
    { chrt --idle --pid 0 $$ || renice -n 19 -p $$; } >/dev/null 2>&1
fi

# Each of these two jobs gets a process group, so Ctrl-C reaches neither.
set -m
bash -euo pipefail -c "$command" </dev/null >&2 &
step=$!
{
    read -r _
    kill -TERM -- "-$step" && sleep "$GRACE_SECONDS" && kill -KILL -- "-$step"
} >/dev/null 2>&1 &
set +m

wait "$step"
status=$?
LC_ALL=C
times
exit "$status"
