#!/usr/bin/env bash
# images.sh NODE_PROGRAM: makes the images of the scenarios from files of the host, and imports them
# into each machine of cluster.sh. FLASK_PACKAGES names a folder with the packages of requirements.txt.
set -euo pipefail
page=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../docs/use/other-languages.md")
readonly NODE_PROGRAM=$1 PYTHON=/usr/bin/python3
cd "$CLUSTER_TESTS_KUBERNETES"

# An earlier scenario has imported them.
[[ ! -e images-imported ]] || exit 0
mkdir -p images/archive
cd images

declare -A digests
entries=()

# copy_libraries LAYER FILE…: copies the libraries that these files load.
copy_libraries() {
    # ldd fails for a static program, which loads none.
    { ldd "${@:2}" 2>/dev/null || true; } | sed -n 's|.*\s\(/\S*\) (.*|\1|p' | sort -u |
        xargs -r cp --dereference --parents --target-directory="$1"
}

# copy_program LAYER FILE NAME
copy_program() {
    install -D "$2" "$1/usr/bin/$3"
    copy_libraries "$1" "$2"
}

pack_layer() {
    tar --create --mode=a+rX --file="archive/$1.tar" --directory="$1" .
    digests[$1]=$(openssl sha256 -r "archive/$1.tar" | cut -d ' ' -f 1)
}

# image NAME LAYER ENTRYPOINT
# The first two variables make the program of the tests a node, which serves the example and its status.
image() {
    local file=${#entries[@]}.json
    cat >"archive/$file" <<END
{
  "os": "linux",
  "architecture": "$(dpkg --print-architecture)",
  "config": {
    "User": "65532:65532",
    "Env": ["CLUSTER_TESTS_RUN_AS_NODE=1", "REPLICA__APP__CONTRACT=true", "PYTHONPATH=/app", "PATH=/usr/bin"],
    "Entrypoint": $3
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:${digests[$2]}"]}
}
END
    entries+=("{\"Config\": \"$file\", \"RepoTags\": [\"$1\"], \"Layers\": [\"$2.tar\"]}")
}

copy_program node "$NODE_PROGRAM" replica-node
copy_program node "$(command -v busybox)" busybox
# Like the service of the README, these take the address to listen on as their argument.
cat >node/serve <<'END'
REPLICA__APP__HTTP=$1 exec replica-node run
END
# The time counts from the end of the start, so that the pod becomes ready on a busy host too.
cat >node/crash <<'END'
REPLICA__APP__HTTP=$1 replica-node run &
until busybox wget -q -O /dev/null http://127.0.0.1:8080/health; do
    busybox sleep 1
done
busybox sleep 6
exit 1
END
pack_layer node

standard_library=$("$PYTHON" -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
copy_program flask "$PYTHON" python3
tar --create --exclude='config-*' --directory=/ "${standard_library#/}" | tar --extract --directory=flask
cp -a "$FLASK_PACKAGES" flask/app
mapfile -t modules < <(find flask -name '*.so')
copy_libraries flask "${modules[@]}"
mkdir --mode=1777 flask/tmp
awk 'is_python && /^```$/ {exit} is_python; /^```python$/ {is_python = 1}' "$page" >flask/app/app.py
# gunicorn opens its port first, and a large application then takes some seconds to import.
printf '%s\n' 'import time' 'time.sleep(4)' 'import forgotten_dependency' >flask/app/broken.py
pack_layer flask

gunicorn='"python3", "-m", "gunicorn", "--bind=0.0.0.0:8080"'
image pause:1 node '["busybox", "sleep", "1d"]'
for tag in 1 2; do
    image "replica-node:$tag" node '["replica-node"]'
    image "my-service:$tag" node '["busybox", "sh", "/serve"]'
done
image my-service:bad node '["busybox", "sh", "/crash"]'
image flask:1 flask "[$gunicorn, \"app:app\"]"
image flask:bad flask "[$gunicorn, \"broken:app\"]"
(IFS=, && echo "[${entries[*]}]") >archive/manifest.json

cd ..
for socket in machine-*/containerd.sock; do
    tar --create --directory=images/archive . | ctr --address="$PWD/$socket" --namespace=k8s.io images import -
done
rm -r images
touch images-imported
