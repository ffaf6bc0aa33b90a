#!/usr/bin/env bash
# Builds what users install without a compiler. docs/operate/install.md describes the files, and
# `cargo x compose test --scenario install` tests them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly USAGE="Builds replica-node as a static program in an archive, a container image and a Python wheel,
and the session manager for Tomcat as two jars and a pom. TOMCAT9_HOME names a Tomcat 9, and
CATALINA_HOME a Tomcat 10.1 or 11; the defaults are Debian's.

Usage: cargo x dist [--profile NAME] [--out DIR] [--image NAME] [--processor NAME]...

  --profile NAME    the profile of cargo; default: dist
  --out DIR         the folder of the files and of SHA256SUMS; default: target/artifacts
  --image NAME      the name of the image, also in the local engine; default: replica-node:VERSION
  --processor NAME  x86_64 (amd64) or aarch64 (arm64); can be given twice; default: this machine's"

declare -rA DOCKER_NAMES=([x86_64]=amd64 [aarch64]=arm64)

own_processor=$(uname -m)
processors=()
profile=dist
out=${CARGO_TARGET_DIR:-target}/artifacts
image=

fail() {
    echo "error: $1" >&2
    exit "${2:-1}"
}

add_processor() {
    local processor
    case $1 in
    x86_64 | amd64) processor=x86_64 ;;
    aarch64 | arm64) processor=aarch64 ;;
    *) fail "no files for the processor \"$1\"; choose x86_64 or aarch64 with --processor" 2 ;;
    esac
    [[ " ${processors[*]} " == *" $processor "* ]] || processors+=("$processor")
}

read_arguments() {
    while (($# > 0)); do
        case $1 in
        -h | --help) echo "$USAGE" && exit ;;
        --profile) profile=${2:-} ;;
        --out) out=${2:-} ;;
        --image) image=${2:-} ;;
        --processor) add_processor "${2:-}" ;;
        *) fail "unknown argument $1; \`cargo x dist --help\` lists the options" 2 ;;
        esac
        [[ -n ${2:-} ]] || fail "$1 needs a value" 2
        shift 2
    done
    ((${#processors[@]} > 0)) || add_processor "$own_processor"
}

# Before the compilation, which takes long.
check_tools() {
    [[ $(uname -s) == Linux ]] || fail "the files are for Linux; build them there"
    command -v python3 >/dev/null || fail "cannot find python3. On Debian: apt-get install python3"
    docker version >/dev/null ||
        fail "Docker does not answer. Install it (apt-get install docker.io), and start it"
    local processor
    for processor in "${processors[@]}"; do
        [[ $processor == "$own_processor" ]] || check_cross_compilers "$processor"
    done
}

check_cross_compilers() {
    local target=$1-unknown-linux-gnu
    local packages="gcc-${1/_/-}-linux-gnu libc6-dev-${DOCKER_NAMES[$1]}-cross"
    command -v "$1-linux-gnu-gcc" >/dev/null ||
        fail "cannot find $1-linux-gnu-gcc. On Debian: apt-get install $packages"
    [[ -d $(rustc --print target-libdir --target "$target") ]] ||
        fail "Rust has no standard library for $1. Add it: rustup target add $target"
}

# build_archive NAME
build_archive() {
    tar --create --gzip --file "$work/$1.tar.gz" --directory "$work" \
        --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX "$1"
}

# build_image NAME PROCESSOR: the last stage of the Dockerfile, with the program from the folder
# instead of from the first stage. That stage runs nothing, so it needs no emulator.
build_image() {
    local earlier
    mkdir "$work/$1/sessions"
    earlier=$(docker image inspect --format '{{.Id}}' "$image" 2>/dev/null) || earlier=
    {
        echo "FROM scratch"
        sed -e '1,/^FROM .*RUN_IMAGE/d' -e 's/--from=build //' configs/node.Dockerfile
    } | docker build --quiet --tag "$image" --label "org.opencontainers.image.version=$version" \
        --platform "linux/${DOCKER_NAMES[$2]}" --file - "$work/$1" >/dev/null
    docker save "$image" | gzip --no-name >"$work/$1.image.tar.gz"
    # The local engine cannot run an image for another processor.
    if [[ $2 != "$own_processor" ]]; then
        docker image rm "$image" >/dev/null
        [[ -z $earlier ]] || docker tag "$earlier" "$image"
    fi
}

# Adds the archive, the image and the wheel for one processor to `files`.
build_files() {
    local processor=$1 other_processor=
    local name=replica-node-$version-linux-$processor target=$processor-unknown-linux-gnu wheel
    [[ $processor == "$own_processor" ]] || other_processor=$processor
    mkdir "$work/$name"
    scripts/packaging/static.sh "$profile" "$work/$name/replica-node" "$other_processor"
    chmod 755 "$work/$name/replica-node"
    cp LICENSE-APACHE LICENSE-MIT "$work/$name"
    python3 scripts/packaging/licenses.py "$target" >"$work/$name/LICENSE-THIRD-PARTY"
    build_archive "$name"
    build_image "$name" "$processor"
    wheel=$(python3 scripts/packaging/make_wheel.py "$work/$name" "$version" "$target" "$work")
    files+=("$name.tar.gz" "$name.image.tar.gz" "$wheel")
}

read_arguments "$@"
check_tools
mkdir -p -- "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
version=$(cargo pkgid replica-node | sed 's/.*@//')
image=${image:-replica-node:$version}

# First the jars, so that a missing JDK is noticed before the long compilation.
files=("replica-tomcat-$version"{.jar,-tomcat9.jar,.pom})
scripts/packaging/tomcat.sh "$work/${files[0]}"
scripts/packaging/tomcat.sh "$work/${files[1]}" "${TOMCAT9_HOME:-/usr/share/java/tomcat9}"
cp crates/tomcat/pom.xml "$work/${files[2]}"
for processor in "${processors[@]}"; do
    build_files "$processor"
done

(cd "$work" && sha256sum "${files[@]}" >SHA256SUMS)
for file in "${files[@]}" SHA256SUMS; do
    mv -- "$work/$file" "$out/$file"
    echo "$out/$file"
done
