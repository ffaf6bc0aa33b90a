#!/usr/bin/env bash
# Checks on x86-64 Linux what a release has for other platforms: all parts, or those that the
# arguments name. Installs what is missing with apt-get and rustup.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly PARTS=(line-ends wheels arm64)
readonly TARGET=${CARGO_TARGET_DIR:-$PWD/target}

# How long a node may take to start. Emulation without optimisation is slow.
readonly START_SECONDS_MAX=120

# The target of Rust whose wheel pip must choose on each platform.
declare -rA WHEELS=(
    [manylinux2014_x86_64]=x86_64-unknown-linux-gnu
    [musllinux_1_1_x86_64]=x86_64-unknown-linux-gnu
    [manylinux2014_aarch64]=aarch64-unknown-linux-gnu
    [musllinux_1_1_aarch64]=aarch64-unknown-linux-gnu
    [macosx_15_0_x86_64]=x86_64-apple-darwin
    [macosx_15_0_arm64]=aarch64-apple-darwin
    [win_amd64]=x86_64-pc-windows-msvc
)

fail() {
    echo "error: $1" >&2
    exit "${2:-1}"
}

# debian PACKAGE…
debian() {
    dpkg -s "$@" >/dev/null 2>&1 && return
    local apt=(apt-get -q -y -o DPkg::Lock::Timeout=120)
    ((EUID == 0)) || apt=(sudo "${apt[@]}")
    "${apt[@]}" update
    "${apt[@]}" install --no-install-recommends "$@"
}

# pip_install PLATFORM WHEELS FOLDER: installs replica-node as pip does on that platform.
pip_install() {
    if [[ ! -d $work/venv ]]; then
        python3 -c 'import ensurepip' 2>/dev/null || debian python3-venv
        python3 -m venv "$work/venv"
    fi
    "$work/venv/bin/pip" install --quiet --no-index --find-links "$2" --only-binary :all: \
        --platform "$1" --target "$3" replica-node
}

# Git for Windows sets core.autocrlf. With the same bytes, it builds the same image.
check_line_ends() {
    git -c core.autocrlf=false archive --output "$work/linux.tar" HEAD
    git -c core.autocrlf=true archive --output "$work/windows.tar" HEAD
    cmp "$work/linux.tar" "$work/windows.tar" ||
        fail "core.autocrlf=true changes files; give them eol=lf in .gitattributes"
}

# This machine cannot build all programs, so the name of its target stands in for each.
check_wheels() {
    local folder=$work/wheels target platform command
    mkdir -p "$folder/files"
    for target in "${WHEELS[@]}"; do
        echo "$target" | tee "$folder/files/replica-node.exe" >"$folder/files/replica-node"
        python3 scripts/packaging/make_wheel.py "$folder/files" 0.0.1 "$target" "$folder" >/dev/null
    done
    for platform in "${!WHEELS[@]}"; do
        command=$folder/$platform/bin/replica-node
        [[ $platform != win* ]] || command+=.exe
        pip_install "$platform" "$folder" "$folder/$platform"
        [[ -x $command && $(<"$command") == "${WHEELS[$platform]}" ]] ||
            fail "pip installs no program for ${WHEELS[$platform]} on $platform"
    done
}

# build_arm64 OUT
build_arm64() {
    debian gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user curl
    debian default-jdk-headless tomcat10-common libtomcat9-java
    rustup target add aarch64-unknown-linux-gnu
    CARGO_TARGET_DIR=$TARGET/arm64 \
        scripts/dist.sh --profile dev --processor aarch64 --image replica-node:platforms --out "$1"
}

# check_arm64_files FOLDER PROGRAM: the wheel and the image are for arm64, and have that program.
check_arm64_files() {
    local image=$work/image architecture layer
    pip_install manylinux2014_aarch64 "$1" "$work/wheel"
    cmp "$2" "$work/wheel/bin/replica-node"

    mkdir "$image"
    tar -xf "$1"/*-aarch64.image.tar.gz -C "$image"
    read -r architecture layer < <(cd "$image" && python3 -c '
import json
[image] = json.load(open("manifest.json"))
print(json.load(open(image["Config"]))["architecture"], image["Layers"][0])')
    [[ $architecture == arm64 ]] || fail "the image is for $architecture"
    tar -xOf "$image/$layer" usr/local/bin/replica-node | cmp "$2" -
}

# start_node NAME SEEDS COMMAND…: sets `process`, and `http` and `quic` once the node is ready.
start_node() {
    local log=$work/$1.log deadline=$((SECONDS + START_SECONDS_MAX))
    touch "$log"
    REPLICA__NODE__NAME=$1 REPLICA__CLUSTER__SEEDS=$2 REPLICA__CLUSTER__SECRET=$secret \
        REPLICA__NODE__LISTEN=127.0.0.1:0 REPLICA__APP__HTTP=127.0.0.1:0 REPLICA__APP__EXAMPLE=true \
        REPLICA__PERSISTENCE__ENABLED=false REPLICA__NODE__DRAIN_GRACE=0s "${@:3}" run >>"$log" 2>&1 &
    process=$!
    until grep -q '^ready ' "$log"; do
        if ! kill -0 "$process" || ((SECONDS > deadline)); then
            fail "$1 does not start: $(<"$log")"
        fi
        sleep 0.2
    done
    read -r http quic < <(sed -n 's/^ready http=\([^ ]*\) quic=\([^ ]*\) .*/\1 \2/p' "$log")
}

# expect ADDRESS PATH ANSWER: one browser sends all requests, and repeats one after a 503.
expect() {
    local jar=$work/cookies status
    status=$(curl --silent --show-error --noproxy '*' --retry 5 --cookie "$jar" --cookie-jar "$jar" \
        --output "$work/body" --write-out '%{http_code}' "http://$1$2")
    [[ "$status $(<"$work/body")" == "$3"* ]] ||
        fail "$2 at $1 answers \"$status $(<"$work/body")\", not \"$3\""
}

# share_session ARM64_PROGRAM
share_session() {
    local program=$TARGET/debug/replica-node secret process http quic
    # With an example, the dependencies get the features that the tests have built.
    cargo build --quiet --workspace --bin replica-node --example counter
    secret=$("$program" secret)
    export REPLICA__SESSION__COOKIE__SECURE=false
    start_node x86-64 "" "$program"
    local x86_64=$http x86_64_process=$process
    expect "$x86_64" "/login?user=ada&theme=dark" "200 ok"
    start_node arm64 "$quic" qemu-aarch64 "$1"
    local arm64=$http
    expect "$arm64" "/get?k=theme" "200 dark"
    expect "$arm64" /incr "200 1"
    expect "$x86_64" /incr "200 2"
    expect "$arm64" "/login?user=ada" "200 ok"
    expect "$x86_64" /incr "200 3"
    kill "$x86_64_process"
    wait "$x86_64_process"
    expect "$arm64" /count "200 3"
    expect "$arm64" "/logout-user?user=ada" "200 1"
    expect "$arm64" /count 401
}

check_arm64() {
    [[ $(uname -m) == x86_64 ]] || fail "the part arm64 needs an x86-64 machine"
    local files=$work/arm64
    build_arm64 "$files"
    (cd "$files" && sha256sum --check --quiet SHA256SUMS)
    tar -xf "$files"/*-aarch64.tar.gz --strip-components=1 -C "$files"
    check_arm64_files "$files" "$files/replica-node"
    share_session "$files/replica-node"
}

clean_up() {
    jobs -p | xargs --no-run-if-empty kill -KILL 2>/dev/null || true
    wait 2>/dev/null
    rm -rf "$work"
}

(($# > 0)) || set -- "${PARTS[@]}"
for part in "$@"; do
    [[ " ${PARTS[*]} " == *" $part "* ]] || fail "no part \"$part\"; there are ${PARTS[*]}" 2
done
work=$(mktemp -d)
trap clean_up EXIT
for part in "$@"; do
    case $part in
    line-ends) check_line_ends ;;
    wheels) check_wheels ;;
    arm64) check_arm64 ;;
    esac
    echo "platforms $part: ok"
done
