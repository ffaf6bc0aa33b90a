# shellcheck shell=bash
# Runs the shell blocks of the page that `page` names, `library` or `sidecar`.
# shellcheck disable=SC2034,SC2154 # The scripts that source this file share its variables.

# Above TimeoutStopSec of the units, and the time for which the pages wait for a node.
readonly PATIENCE_SECONDS=200

# shellcheck source=/dev/null
source "$repo/scripts/reader.sh"

fail() {
    echo "production: $page: $1" >&2
    exit 1
}

# step NUMBER: prints the shell blocks below the heading with that number.
step() {
    awk -v number="$1." '
        /^## / { is_step = $2 == number }
        /^```/ { on = is_step && $0 == "```sh"; found += on; next }
        on
        END { exit !found }
    ' "$repo/docs/operate/first-$page.md" || fail "step $1 has no commands"
}
