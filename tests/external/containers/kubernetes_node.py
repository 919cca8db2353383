"""A Kubernetes cluster of one node: the control plane, containerd, a kubelet, local volumes and DNS."""

from __future__ import annotations

import json
import secrets

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.external.containers.cluster import wait_for
from tests.external.containers.isolation import require_masked_sysctls
from tests.external.containers.terminal import Terminal

IMAGE = "localhost/ringrift-cluster"
CTR = "ctr --address /run/containerd/containerd.sock --namespace k8s.io"
#: The node's address, at which pods reach the DNS server. It exists only in the network namespace of the test.
NODE_ADDRESS = "192.0.2.1"
CONTAINERD_CONFIG = """
version = 2
root = "{home}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{home}/cni"
"""
POD_NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": "pods",
            "isDefaultGateway": True,
            "ipam": {"type": "host-local", "subnet": "198.51.100.0/24"},
        }
    ],
}
KUBELET_CONFIG = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "address": "127.0.0.1",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "cgroupDriver": "cgroupfs",
    "clusterDNS": [NODE_ADDRESS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "failSwapOn": False,
    "makeIPTablesUtilChains": False,
    "oomScoreAdj": 0,
    "volumePluginDir": "/run/volume-plugins",
    # A nearly full disk of the host must not evict pods or delete the images, which cannot be pulled again.
    "evictionHard": {"memory.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
    # This period determines how soon pods see a changed Secret.
    "syncFrequency": "10s",
}
#: Serves the ready endpoints of headless Services as POD.SERVICE.NAMESPACE.svc.cluster.local, as CoreDNS does.
DNS_SERVER = r"""
touch dns-hosts
dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts="$PWD/dns-hosts" \
    --bind-interfaces --listen-address=ADDRESS &
server=$!
template='{{$domain := printf "%s.%s" (index .metadata.labels "kubernetes.io/service-name") .metadata.namespace}}'
template+='{{range .endpoints}}{{if and .conditions.ready .hostname}}'
template+='{{index .addresses 0}} {{.hostname}}.{{$domain}}.svc.cluster.local;{{end}}{{end}}{{"\n"}}'
kubectl get endpointslices --all-namespaces --selector service.kubernetes.io/headless --watch \
    --output go-template="$template" | while read -r records; do
    tr ';' '\n' <<< "$records" > dns-hosts
    kill -HUP $server
done
""".replace("ADDRESS", NODE_ADDRESS)


def start_kubernetes(terminal: Terminal, volume_count: int) -> None:
    """Start everything, and return when pods can be scheduled. The programs end with the session."""
    terminal.run(f"ip address add {NODE_ADDRESS}/32 dev lo")
    _start_containerd(terminal)
    _start_control_plane(terminal)
    start_kubelet(terminal)
    terminal.start("dns", DNS_SERVER)
    _create_volumes(terminal, volume_count)
    _wait_for_success(terminal, "kubectl wait --for=condition=Ready node/localhost")


def start_kubelet(terminal: Terminal) -> None:
    """Start the kubelet. Raises NotIsolatedError if it could change the host's sysctls."""
    require_masked_sysctls()
    (terminal.home / "kubelet.json").write_text(json.dumps(KUBELET_CONFIG))
    options = f"--config=kubelet.json --kubeconfig=kubeconfig --hostname-override=localhost --node-ip={NODE_ADDRESS}"
    terminal.start("kubelet", f"exec kubelet {options}")


def _wait_for_success(terminal: Terminal, command: str) -> None:
    def succeeds() -> bool:
        terminal.assert_background_scripts_run()
        return terminal.try_run(command).returncode == 0

    wait_for(succeeds, command)


def _start_containerd(terminal: Terminal) -> None:
    (terminal.home / "containerd.toml").write_text(CONTAINERD_CONFIG.format(home=terminal.home))
    (terminal.home / "cni").mkdir()
    (terminal.home / "cni" / "pods.conflist").write_text(json.dumps(POD_NETWORK))
    terminal.start("containerd", "exec containerd --config containerd.toml --log-level warn")
    _wait_for_success(terminal, f"{CTR} version")
    terminal.run(f"podman save --multi-image-archive {IMAGE} localhost/pause | {CTR} images import -")


def _start_control_plane(terminal: Terminal) -> None:
    home = terminal.home
    token = secrets.token_hex(16)
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    server = {"server": "https://127.0.0.1:6443", "certificate-authority": str(home / "apiserver.crt")}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (home / "kubeconfig").write_text(json.dumps(kubeconfig))
    key = ec.generate_private_key(ec.SECP256R1())
    (home / "accounts.key").write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
    )
    terminal.start("etcd", "exec etcd --data-dir=/run/etcd --log-level=error")
    terminal.start(
        "kube-apiserver",
        "exec kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1"
        f" --advertise-address={NODE_ADDRESS} --endpoint-reconciler-type=none --cert-dir=."
        " --token-auth-file=tokens.csv --authorization-mode=RBAC --service-cluster-ip-range=203.0.113.0/24"
        " --service-account-issuer=https://127.0.0.1 --service-account-key-file=accounts.key"
        " --service-account-signing-key-file=accounts.key --kubelet-preferred-address-types=Hostname",
    )
    _wait_for_success(terminal, "kubectl get --raw /readyz")
    options = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    terminal.start("kube-scheduler", f"exec kube-scheduler {options}")
    terminal.start(
        "kube-controller-manager",
        f"exec kube-controller-manager {options} --flex-volume-plugin-dir=/run/volume-plugins",
    )


def _create_volumes(terminal: Terminal, count: int) -> None:
    """Create a default storage class with empty local volumes. A volume is not reused after its claim is deleted."""
    objects: list[dict[str, object]] = [
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
    ]
    on_any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(count):
        directory = terminal.home / f"volume-{number}"
        directory.mkdir()
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_any_node]}},
        }
        objects.append(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": directory.name}, "spec": spec}
        )
    (terminal.home / "volumes.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    terminal.run("kubectl create -f volumes.json")
