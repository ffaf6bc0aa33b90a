#!/usr/bin/env bash
# Runs the recipes in configs/: all of them, or those that the arguments name. Installs missing
# programs: Debian's with apt-get, which may start their services, and the others with micromamba
# into the target folder.
# shellcheck disable=SC2317,SC2329 # The loop at the end calls the functions.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly RECIPES=(prometheus dashboard systemd nginx haproxy production docker sidecar install kubernetes
    helm tomcat)
readonly TOOLS="${CARGO_TARGET_DIR:-$PWD/target}/tools"
export PATH="$PATH:/usr/sbin"

# debian PROGRAM PACKAGE
debian() {
    command -v "$1" >/dev/null && return
    local apt=(apt-get -q -y -o DPkg::Lock::Timeout=120)
    ((EUID == 0)) || apt=(sudo "${apt[@]}")
    "${apt[@]}" update && "${apt[@]}" install --no-install-recommends "$2"
}

# conda FOLDER PACKAGE…
conda() {
    local folder=$TOOLS/$1
    shift
    [[ -d $folder/bin ]] || micromamba create -q -y -p "$folder" -c conda-forge "$@"
}

check_prometheus() {
    debian promtool prometheus && promtool test rules configs/prometheus/alerts_test.yml
}

check_dashboard() {
    debian prometheus prometheus && cargo x cluster --scenario dashboard
}

# The tests run the commands of the units. systemd only warns about an unknown key.
check_systemd() {
    local name warnings
    cargo test --workspace --test cluster systemd:: -- --include-ignored || return
    debian systemd-analyze systemd || return
    for name in my-service replica-node; do
        sed "s|/usr/local/bin/$name|/bin/true|" "configs/systemd/$name.service" >"$TOOLS/$name.service"
    done
    mkdir -p "$TOOLS/my-service.service.d"
    cp configs/systemd/tomcat-node.conf "$TOOLS/my-service.service.d"
    warnings=$(systemd-analyze verify "$TOOLS"/{my-service,replica-node}.service 2>&1) &&
        ! grep -E 'my-service|replica-node' <<<"$warnings" && return
    echo "$warnings"
    return 1
}

check_nginx() {
    debian nginx nginx && debian openssl openssl && debian curl curl &&
        cargo x cluster --scenario nginx
}

check_haproxy() {
    debian haproxy haproxy && cargo x cluster --scenario haproxy --scenario haproxy-sidecar
}

# One mode with each version of Compose. Version 1 does not start with later Python libraries.
with_both_composes() {
    local test=(cargo x compose test "$@")
    debian docker docker.io &&
        conda compose-1 docker-compose=1 'docker-py<7' 'requests<2.32' 'urllib3<2' &&
        conda compose-5 docker-compose=5 &&
        CI=true PATH="$TOOLS/compose-1/bin:$PATH" "${test[@]}" --mode all-to-all &&
        CI=true PATH="$TOOLS/compose-5/bin:$PATH" "${test[@]}" --mode primary-backup
}

check_docker() {
    debian haproxy haproxy && with_both_composes --scenario recipe
}

check_sidecar() {
    debian busybox busybox && debian redis-cli redis-tools &&
        with_both_composes --scenario sidecar-socket --scenario sidecar-tcp
}

# Debian 11, with resolvers of a desktop, which a static program must not load.
import_old_debian() {
    local root=$TOOLS/old-debian as_root=()
    docker image inspect replica-old-debian >/dev/null 2>&1 && return
    ((EUID == 0)) || as_root=(sudo)
    "${as_root[@]}" debootstrap --variant=minbase --include=libnss-mdns,libnss-myhostname \
        bullseye "$root" >/dev/null &&
        "${as_root[@]}" tar -cC "$root" . | docker import - replica-old-debian &&
        "${as_root[@]}" rm -rf --one-file-system "$root"
}

# The disk of a machine: this release of Debian, with all that the pages install, since the machines
# reach no network.
install_machine() {
    local root=$TOOLS/machine as_root=()
    local packages=systemd-sysv,systemd-timesyncd,dbus,openssh-server,sudo,iproute2,curl,haproxy,socat
    [[ -e $root/complete ]] && return
    ((EUID == 0)) || as_root=(sudo)
    # shellcheck source=/dev/null
    "${as_root[@]}" rm -rf --one-file-system "$root" &&
        "${as_root[@]}" debootstrap --variant=minbase --include="$packages,python3-venv" \
            "$(source /etc/os-release && echo "$VERSION_CODENAME")" "$root" >/dev/null &&
        "${as_root[@]}" touch "$root/complete"
}

check_production() {
    debian debootstrap debootstrap && debian systemd-nspawn systemd-container && debian ip iproute2 &&
        debian ssh openssh-client && debian openssl openssl && debian curl curl &&
        debian /usr/bin/pip3 python3-pip && install_machine &&
        /usr/bin/pip3 download -q --dest "$TOOLS/wheels" Flask Flask-Session redis gunicorn &&
        bash scripts/production/run.sh "$TOOLS" library sidecar
}

install_tomcats() {
    debian javac default-jdk-headless &&
        debian /usr/share/tomcat10/bin/catalina.sh tomcat10-common &&
        { [[ -e /usr/share/java/tomcat9-catalina.jar ]] || debian tomcat9 libtomcat9-java; }
}

# Debian 12 lacks Tomcat 11, so this unpacks the jars of Debian 13, from this machine's mirror.
unpack_tomcat_11() {
    local folder=$TOOLS/tomcat11 mirror
    [[ -e $folder/usr/share/java/tomcat11-catalina.jar ]] && return
    # shellcheck disable=SC2016 # apt-get fills the field in.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    local apt=(apt-get -q -o "Dir::Etc::SourceList=$folder/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$folder/lists" -o "Dir::Cache=$folder" -o Acquire::Languages=none)
    mkdir -p "$folder/lists/partial" &&
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" \
            >"$folder/sources.list" &&
        (cd "$folder" && "${apt[@]}" update && "${apt[@]}" download libtomcat11-java) &&
        dpkg --extract "$folder"/libtomcat11-java_*.deb "$folder"
}

check_tomcat() {
    local probe=(cargo x cluster --scenario tomcat-probe --mode all-to-all)
    install_tomcats && unpack_tomcat_11 && conda java-11 --no-deps openjdk=11 &&
        "${probe[@]}" &&
        TOMCAT_JARS=/usr/share/java/tomcat9 JAVA=$TOOLS/java-11/bin/java "${probe[@]}" &&
        TOMCAT_JARS=$TOOLS/tomcat11/usr/share/java/tomcat11 "${probe[@]}"
}

check_install() {
    debian docker docker.io && debian debootstrap debootstrap && debian musl-ldd musl &&
        install_tomcats && import_old_debian &&
        tar -chC / "lib/ld-musl-$(uname -m).so.1" | docker import - replica-only-musl &&
        CI=true cargo x compose test --scenario install \
            --system replica-old-debian --system replica-only-musl
}

# For Debian's Python, which goes into the image.
install_flask() {
    local requirements=cluster-tests/kubernetes/requirements.txt
    cmp -s "$requirements" "$TOOLS/flask/requirements.txt" && return
    debian /usr/bin/pip3 python3-pip && rm -rf "$TOOLS/flask" &&
        /usr/bin/pip3 install -q --target "$TOOLS/flask" -r "$requirements" &&
        cp "$requirements" "$TOOLS/flask"
}

install_kubernetes() {
    debian containerd containerd && debian runc runc && debian busybox busybox &&
        debian /usr/lib/cni/ptp containernetworking-plugins && debian ip iproute2 &&
        debian nft nftables && debian sysctl procps && debian openssl openssl && install_flask &&
        conda kubernetes-1.34 kubernetes-{server,node,client}=1.34 etcd coredns
}

# on_kubernetes ARGUMENT…: `cargo x cluster` beside a new Kubernetes. The build comes first, because
# it needs no root, and may need the network.
on_kubernetes() {
    local as_root=()
    ((EUID == 0)) || as_root=(sudo)
    cargo x cluster --help >/dev/null &&
        "${as_root[@]}" env PATH="$TOOLS/kubernetes-1.34/bin:$PATH" FLASK_PACKAGES="$TOOLS/flask" \
            bash cluster-tests/kubernetes/run.sh "${CARGO_TARGET_DIR:-target}/debug/processes" cluster "$@"
}

check_kubernetes() {
    install_kubernetes && on_kubernetes --scenario kubernetes
}

# with_helm VERSION MODE
with_helm() {
    local PATH="$TOOLS/helm-$1/bin:$PATH"
    conda "helm-$1" "kubernetes-helm=$1" && bash scripts/chart.sh && bash scripts/chart_test.sh &&
        on_kubernetes --scenario bad-deploys --scenario helm --mode "$2"
}

check_helm() {
    install_kubernetes && debian promtool prometheus &&
        with_helm 3 all-to-all && with_helm 4 primary-backup
}

(($# > 0)) || set -- "${RECIPES[@]}"
for recipe; do
    if ! declare -F "check_$recipe" >/dev/null; then
        echo "usage: cargo x recipes [RECIPE]…, of: ${RECIPES[*]}" >&2
        exit 2
    fi
done
mkdir -p "$TOOLS"
failed=()
for recipe; do
    echo "== $recipe"
    "check_$recipe" || failed+=("$recipe")
done
if ((${#failed[@]} > 0)); then
    echo "recipes: FAILED: ${failed[*]}" >&2
    exit 1
fi
echo "recipes: ok"
