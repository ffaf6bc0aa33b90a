#!/usr/bin/env bash
# Runs the programs in cluster-tests/applications against the Redis port. The arguments are those of
# `cargo x cluster`, such as `--application flask --mode all-to-all`.
# Installs what is missing: Debian's packages with apt-get, and the others into the target folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly APPLICATIONS=cluster-tests/applications
readonly TOOLS="${CARGO_TARGET_DIR:-$PWD/target}/tools"
readonly PACKAGES=(
    node-express node-redis nodejs php-cli php-redis redis-server redis-tools
    php-laravel-framework php-symfony-framework-bundle php-symfony-lock php-symfony-yaml
    php-symfony-cache php-symfony-rate-limiter ruby-rack-attack
    ruby-railties ruby-redis-actionpack ruby-webrick
)

# debian PACKAGE…
debian() {
    dpkg -s "$@" >/dev/null 2>&1 && return
    local apt=(apt-get -q -y -o DPkg::Lock::Timeout=120)
    ((EUID == 0)) || apt=(sudo "${apt[@]}")
    "${apt[@]}" update
    "${apt[@]}" install --no-install-recommends "$@"
}

python3 -c 'import ensurepip' 2>/dev/null || debian python3-venv
if ! cmp -s "$APPLICATIONS/requirements.txt" "$TOOLS/python/requirements.txt"; then
    python3 -m venv --clear "$TOOLS/python"
    "$TOOLS/python/bin/pip" install -q -r "$APPLICATIONS/requirements.txt"
    cp "$APPLICATIONS/requirements.txt" "$TOOLS/python"
fi

# For `cargo x bench resp`.
[[ ${1-} != --install-python ]] || exit 0

debian "${PACKAGES[@]}"
cargo build -q --locked -p rust-apps
exec cargo x cluster --scenario applications --scenario app-outages --scenario leave-redis "$@"
