#!/bin/bash
# Runs a command with a Docker engine or a one-node Kubernetes cluster, from Debian's and conda-forge's packages.
#   run.sh docker COMMAND...        uses the machine's engine, if one is running
#   run.sh kubernetes COMMAND...    has the images that images.sh has saved
# Starting an engine needs root. It runs in namespaces that have no route out, and stops when the command exits.
set -eu
here=$(dirname "$(readlink -f "$0")")
dir=$(realpath -m "${TESTBED_DIR:-target/testbed}")
engine=$1
shift

install_packages() {
    [ ! -e "$dir/installed" ] || return 0
    "$here/../install.sh" testbed
    mkdir -p "$dir"/{debs,conda/bin,log}
    (cd "$dir/debs" && apt-get download -qq docker.io containerd runc tini containernetworking-plugins conntrack)
    for deb in "$dir"/debs/*.deb; do dpkg -x "$deb" "$dir/deb"; done
    micromamba create -q -y -p "$dir/env" -c conda-forge docker-compose kubernetes-{server,node,client}=1.34 \
        kubernetes-helm etcd coredns
    ln -sf "$dir"/env/bin/{docker-compose,kube*,helm,etcd,coredns} "$dir/conda/bin"
    mkdir -p "$dir/client/cli-plugins"
    ln -sf "$dir/env/bin/docker-compose" "$dir/client/cli-plugins"
    "$here/bootstrap.sh" "$dir/base" ca-certificates,openssl,redis-tools
    touch "$dir/installed"
}

mount_cgroups() {
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controller _; do
        case $controller in
        '') mount -m -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
        name=*) mount -m -t cgroup -o "none,$controller" cgroup "/sys/fs/cgroup/${controller#name=}" ;;
        *) for name in ${controller//,/ }; do mount -m -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$name"; done ;;
        esac
    done </proc/self/cgroup
}

remove_cgroups() {
    while IFS=: read -r _ controller path; do
        controller=${controller#name=}
        find "/sys/fs/cgroup/${controller:-unified}$path/$1" -depth -type d -delete 2>/dev/null || true
    done </proc/self/cgroup
}

isolate() {
    for folder in /run /var/log /var/lib; do mount -t tmpfs tmpfs $folder; done
    mount_cgroups
    mount --make-rshared /
    ip link set lo up
}

background() { "$@" >"$dir/log/$1.log" 2>&1 </dev/null & }

await() {
    for _ in {1..240}; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.5
    done
    echo "timed out waiting for '$*'; see $dir/log" >&2
    exit 2
}

start_docker() {
    export DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$dir/client
    echo '{}' >/run/daemon.json
    background dockerd --config-file /run/daemon.json --data-root "$dir/docker" --cgroup-parent slotward-testbed --dns 127.0.0.1
    await docker info
    docker image inspect debian:bookworm-slim >/dev/null 2>&1 || tar -C "$dir/base" -c . | docker import - debian:bookworm-slim
}

export TESTBED_DIR=$dir DOCKER_BUILDKIT=1 DNS_TTL_S=${DNS_TTL_S:-30}
if [ -n "${IN_TESTBED-}" ]; then
    # shellcheck source=scripts/testbed/kubernetes.sh
    . "$here/kubernetes.sh"
    isolate
    "start_$engine"
    "$@"
elif [ "$engine" = docker ] && docker info >/dev/null 2>&1; then
    "$@"
elif [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    echo "Starting an engine needs cgroup v1. Use the machine's own: see tests/README.md." >&2
    exit 2
else
    mkdir -p "$dir"
    # Runs share the installation and each engine's state.
    { flock 8; install_packages; } 8>"$dir/install.lock"
    exec 9>"$dir/$engine.lock"
    flock -n 9 || { echo "another $engine testbed is running in $dir" >&2; exit 2; }
    export PATH=$dir/deb/usr/sbin:$dir/deb/usr/bin:$dir/conda/bin:$PATH
    if [ "$engine" = docker ]; then trap 'remove_cgroups slotward-testbed' EXIT; else trap 'remove_cgroups k8s.io' EXIT; fi
    IN_TESTBED=yes unshare --net --mount-proc --pid --cgroup --uts --fork --kill-child tini -- "$0" "$engine" "$@"
fi
