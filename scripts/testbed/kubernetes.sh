# shellcheck shell=bash disable=SC2154  # run.sh sets the variables
# Starts a one-node Kubernetes cluster inside the namespaces of run.sh.

ip=10.99.0.1

# The kubelet would change these kernel settings. Give it copies that have its values.
mask_kernel_settings() {
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        copy=$(mktemp -p /run)
        echo "${setting#*=}" >"$copy"
        mount --bind "$copy" "/proc/sys/${setting%=*}"
    done
}

configure_node() {
    hostname node1
    ip link add eth0 type veth peer name eth0p
    ip addr add $ip/24 dev eth0
    ip link set eth0 up
    ip link set eth0p up
    ip route add 10.96.0.0/16 dev eth0
    sysctl -qw net.ipv4.ip_forward=1
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >tokens.csv
    openssl genrsa -out sa.key 2048 2>/dev/null
    for file in cni.conflist containerd.toml Corefile kubeconfig.yaml kubelet.yaml; do
        sed "s|@DIR@|$dir|; s|@TOKEN@|$token|" "$here/$file" >$file
    done
    echo "nameserver $ip" >resolv
    mount --bind resolv /etc/resolv.conf
}

print_volumes() {
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
allowVolumeExpansion: true
END
    for volume in volume{1..400}; do
        mkdir "$volume"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $volume}
spec:
  storageClassName: local
  capacity: {storage: 8Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/$volume}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
    done
}

start_kubernetes() {
    local state=$dir/kubernetes
    rm -rf "$state"
    mkdir "$state"
    pushd "$state" >/dev/null || exit
    export KUBECONFIG=$state/kubeconfig.yaml
    mask_kernel_settings
    configure_node
    # Pods must not be starved by the control plane and the tests, which share their machine.
    mkdir -p /sys/fs/cgroup/cpu/k8s.io
    echo 3072 >/sys/fs/cgroup/cpu/k8s.io/cpu.shares
    background containerd -c containerd.toml
    background etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
    background kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$state/certs" --advertise-address $ip \
        --service-cluster-ip-range 10.96.0.0/16 --token-auth-file tokens.csv --authorization-mode RBAC \
        --service-account-key-file sa.key --service-account-signing-key-file sa.key \
        --service-account-issuer https://kubernetes.default.svc --kubelet-preferred-address-types InternalIP
    await kubectl get --raw /readyz
    ctr -n k8s.io images import "$dir/images.tar" >/dev/null
    background kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --kube-api-qps 200 \
        --service-account-private-key-file sa.key --root-ca-file "$state/certs/apiserver.crt"
    background kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    background kubelet --kubeconfig "$KUBECONFIG" --config kubelet.yaml --node-ip $ip
    background kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/22 --oom-score-adj 0 \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
    background coredns -conf Corefile
    await kubectl wait --for=condition=Ready node/node1 --timeout 1s
    await kubectl get serviceaccount default
    print_volumes | kubectl create -f - >/dev/null
    popd >/dev/null || exit
}
