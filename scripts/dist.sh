#!/usr/bin/env bash
# Builds what users install without a compiler. docs/operate/install.md describes the files, and
# `cargo x compose test --scenario install` tests them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly USAGE="Builds replica-node as a static program in an archive, a container image and a Python wheel,
and the session manager for Tomcat as a jar.

Usage: cargo x dist [--profile NAME] [--out DIR] [--image NAME]

  --profile NAME  the profile of cargo; default: dist
  --out DIR       the folder of the files and of SHA256SUMS; default: target/artifacts
  --image NAME    the name of the image, also in the local engine; default: replica-node:VERSION"

profile=dist
out=${CARGO_TARGET_DIR:-target}/artifacts
image=

fail() {
    echo "error: $1" >&2
    exit "${2:-1}"
}

read_arguments() {
    while (($# > 0)); do
        case $1 in
        -h | --help) echo "$USAGE" && exit ;;
        --profile) profile=${2:-} ;;
        --out) out=${2:-} ;;
        --image) image=${2:-} ;;
        *) fail "unknown argument $1; \`cargo x dist --help\` lists the options" 2 ;;
        esac
        [[ -n ${2:-} ]] || fail "$1 needs a value" 2
        shift 2
    done
}

# Before the compilation, which takes long.
check_tools() {
    [[ $(uname -s) == Linux ]] || fail "the files are for Linux; build them there"
    command -v python3 >/dev/null || fail "cannot find python3. On Debian: apt-get install python3"
    docker version >/dev/null ||
        fail "Docker does not answer. Install it (apt-get install docker.io), and start it"
}

build_archive() {
    tar --create --gzip --file "$work/$name.tar.gz" --directory "$work" \
        --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX "$name"
}

# The last stage of the Dockerfile, with the program from the folder instead of from the first stage.
build_image() {
    {
        echo "FROM scratch"
        sed -e '1,/^FROM .*RUN_IMAGE/d' -e 's/--from=build //' configs/node.Dockerfile
    } | docker build --quiet --tag "$image" --label "org.opencontainers.image.version=$version" \
        --file - "$work/$name" >/dev/null
    docker save "$image" | gzip --no-name >"$work/$name.image.tar.gz"
}

read_arguments "$@"
check_tools
mkdir -p -- "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# First the jar, so that a missing JDK is noticed before the long compilation.
scripts/packaging/tomcat.sh "$work/tomcat.jar"
scripts/packaging/static.sh "$profile" "$work/replica-node"
read -r _ version _ < <("$work/replica-node" --version)
name=replica-node-$version-linux-$(uname -m)
image=${image:-replica-node:$version}

install -D -m 755 "$work/replica-node" "$work/$name/replica-node"
cp LICENSE-APACHE LICENSE-MIT "$work/$name"
python3 scripts/packaging/licenses.py >"$work/$name/LICENSE-THIRD-PARTY"
build_archive
build_image
wheel=$(python3 scripts/packaging/make_wheel.py "$work/$name" "$version" "$work")
jar=replica-tomcat-$version.jar
mv "$work/tomcat.jar" "$work/$jar"

files=("$name.tar.gz" "$name.image.tar.gz" "$wheel" "$jar")
(cd "$work" && sha256sum "${files[@]}" >SHA256SUMS)
for file in "${files[@]}" SHA256SUMS; do
    mv -- "$work/$file" "$out/$file"
    echo "$out/$file"
done
