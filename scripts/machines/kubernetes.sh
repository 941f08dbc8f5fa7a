#!/usr/bin/env bash
# A Kubernetes cluster of one node: the control plane, a kubelet, containerd, kube-proxy and CoreDNS. Source this after isolated.sh.
#
# Its network is a plain bridge, so nothing enforces a NetworkPolicy.
set -euo pipefail

export KUBECONFIG=$WORK/kubeconfig
kubernetes=$WORK/kubernetes api=10.0.0.1

# daemon PROGRAM ARGUMENT…
daemon() { "$@" >"$kubernetes/$1.log" 2>&1 </dev/null & }

start_control_plane() {
    local certificate=$kubernetes/certificates/apiserver.crt key=$kubernetes/accounts.key
    ip address add $api/24 dev br0
    openssl genrsa -out "$key"
    echo root,root,1,system:masters >"$kubernetes/users.csv"
    daemon etcd --data-dir "$kubernetes/etcd"
    daemon kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir="$kubernetes/certificates" --bind-address=$api --advertise-address=$api \
        --secure-port=443 --token-auth-file="$kubernetes/users.csv" --authorization-mode=RBAC --service-cluster-ip-range=10.0.0.0/24 \
        --service-account-issuer=test --service-account-key-file="$key" --service-account-signing-key-file="$key" \
        --kubelet-preferred-address-types=InternalIP
    kubectl config set-cluster test --server=https://$api --certificate-authority="$certificate"
    kubectl config set-credentials root --token=root
    kubectl config set-context test --cluster=test --user=root
    kubectl config use-context test
    await 'the API server is ready' kubectl get --raw /readyz
    daemon kube-controller-manager --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 --root-ca-file="$certificate" \
        --service-account-private-key-file="$key"
    daemon kube-scheduler --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0
    printf 'cluster.local:53 {\n bind %s\n kubernetes cluster.local {\n kubeconfig %s test\n }\n}\n' $api "$KUBECONFIG" >"$kubernetes/Corefile"
    daemon coredns -conf "$kubernetes/Corefile"
}

# start_containerd SANDBOX-IMAGE IMAGE…: it gets these images from podman.
start_containerd() {
    local name
    mkdir "$kubernetes/cni"
    cat >"$kubernetes/cni/pods.conflist" <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.1.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
JSON
    cat >"$kubernetes/containerd.toml" <<TOML
version = 2
root = "$kubernetes/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$1"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$kubernetes/cni" }
TOML
    daemon containerd --config "$kubernetes/containerd.toml"
    await 'containerd answers' ctr version
    for name; do podman save --quiet "$name" | ctr --namespace k8s.io images import -; done
}

start_kubelet() {
    local setting group
    # A kubelet changes these settings of the whole kernel, so it gets files instead.
    for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$setting" >"$kubernetes/${setting##*/}"
        mount --bind "$kubernetes/${setting##*/}" "/proc/sys/$setting"
    done
    for group in $(control_groups); do mkdir -p "$group"; done
    cat >"$kubernetes/kubelet.yaml" <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $api
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupRoot: /${WORK##*/}
clusterDNS: [$api]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
evictionHard: {nodefs.available: 100Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
resolvConf: ""
syncFrequency: 5s
YAML
    daemon kubelet --config="$kubernetes/kubelet.yaml" --kubeconfig="$KUBECONFIG" --root-dir="$kubernetes/kubelet" --hostname-override=node --node-ip=$api
    await 'the node is ready' kubectl wait --for condition=Ready node/node
    # With any other limit, kube-proxy would change that of the whole kernel.
    daemon kube-proxy --kubeconfig="$KUBECONFIG" --hostname-override=node --conntrack-max-per-core=0
}

# start_kubernetes SANDBOX-IMAGE IMAGE…
start_kubernetes() {
    mkdir "$kubernetes"
    start_control_plane
    start_containerd "$@"
    start_kubelet
}

# add_volumes COUNT: local volumes for claims without a class.
add_volumes() {
    local number
    for number in $(seq "$1"); do
        mkdir "$kubernetes/volume-$number"
        kubectl apply --filename - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 50Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $kubernetes/volume-$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
YAML
    done
}
