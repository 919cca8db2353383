"""A real kube-apiserver accepts the Kubernetes manifests, and Docker Compose accepts the Compose file."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.external.containers.definitions import DEPLOY, guide_commands, kubernetes_object
from tests.support.node_processes import free_ports
from tests.support.waiting import wait_until

PROGRAMS = ("etcd", "kube-apiserver", "kubectl", "docker-compose")
pytestmark = [
    pytest.mark.long("test-manifests"),
    pytest.mark.skipif(
        not all(map(shutil.which, PROGRAMS)), reason="run make test-manifests, which installs the tools"
    ),
]

#: Runs a shell script, with optional standard input, in which kubectl connects to the test's API server.
Shell = Callable[..., subprocess.CompletedProcess[str]]


def write_kubeconfig(directory: Path, port: int) -> Path:
    """Write an administrator's token for the API server and for kubectl. Return the path of kubectl's file."""
    token = secrets.token_hex(16)
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(directory / "apiserver.crt")}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").write_text(yaml.safe_dump(config))
    return directory / "kubeconfig"


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """Start etcd and kube-apiserver on loopback."""
    client_port, peer_port, api_port = free_ports(3)
    client_url, peer_url = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
    (tmp_path / "accounts.key").write_bytes(
        ec.generate_private_key(ec.SECP256R1()).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
    )
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "KUBECONFIG": str(write_kubeconfig(tmp_path, api_port)),
    }
    etcd = (
        f"etcd --listen-client-urls={client_url} --advertise-client-urls={client_url} --listen-peer-urls={peer_url}"
        f" --initial-advertise-peer-urls={peer_url} --initial-cluster=default={peer_url} --log-level=error"
    )
    api_server = (
        f"kube-apiserver --etcd-servers={client_url} --bind-address=127.0.0.1 --advertise-address=127.0.0.1"
        f" --secure-port={api_port} --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=tokens.csv"
        " --authorization-mode=RBAC --service-cluster-ip-range=127.1.0.0/24 --service-account-issuer=https://127.0.0.1"
        " --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"
        # No controller manager runs, so namespaces have no default service account.
        " --disable-admission-plugins=ServiceAccount"
    )

    def run(script: str, text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", "-ec", script],
            input=text,
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=180,
        )

    with ExitStack() as stack:
        servers = []
        for command in (etcd, api_server):
            servers.append(stack.enter_context(subprocess.Popen(command.split(), cwd=tmp_path, env=environment)))
            stack.callback(servers[-1].kill)

        def is_ready() -> bool:
            assert all(server.poll() is None for server in servers)
            return run("sleep 1; kubectl get --raw /readyz").returncode == 0

        wait_until(is_ready, "kube-apiserver to be ready", 180)
        yield run


def test_kube_apiserver_accepts_the_manifests_and_their_pods(shell: Shell, tmp_path: Path) -> None:
    def output(script: str, text: str = "") -> str:
        result = shell(script, text)
        assert result.returncode == 0, result.stderr
        return result.stdout

    (tmp_path / "join.env").write_text("RINGRIFT_JOIN=rr1_example\n")
    for keyword in ("certs init", "generic ringrift-voters", "generic ringrift-join"):
        output(guide_commands(keyword))
    (tmp_path / "manifests").symlink_to(DEPLOY / "kubernetes")
    strict = "--validate=strict --warnings-as-errors"
    output(f"kubectl apply {strict} -k manifests")
    stored_objects = json.loads(output("kubectl -n ringrift get statefulset,deployment,service,pdb,secret -o json"))
    stored = {item["kind"]: item["spec"] for item in stored_objects["items"] if "spec" in item}
    secret_names = {item["metadata"]["name"] for item in stored_objects["items"] if item["kind"] == "Secret"}
    voter, follower = stored["StatefulSet"]["template"], stored["Deployment"]["template"]

    # The API server does not check references between objects.
    assert stored["Service"]["selector"] == stored["PodDisruptionBudget"]["selector"]["matchLabels"]
    assert stored["Service"]["selector"] == voter["metadata"]["labels"] != follower["metadata"]["labels"]
    (voter_secret,) = (volume["secret"] for volume in voter["spec"]["volumes"])
    (follower_secret,) = follower["spec"]["containers"][0]["envFrom"]
    assert {voter_secret["secretName"], follower_secret["secretRef"]["name"]} == secret_names
    assert voter_secret["defaultMode"] == 0o440

    # Pod Security is enforced only for pods, which the controllers would create like this.
    create = f"kubectl -n ringrift create --dry-run=server {strict} -f -"
    voter["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data-voter-0"}})
    for template in (voter, follower):
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "test"}, "spec": template["spec"]}
        output(create, json.dumps(pod))

    # Both checks reject a faulty object.
    del pod["spec"]["containers"][0]["securityContext"]
    assert "violates PodSecurity" in shell(create, json.dumps(pod)).stderr
    misspelled = kubernetes_object("Deployment")
    misspelled["spec"]["replica"] = 1
    assert "unknown field" in shell(create, json.dumps(misspelled)).stderr


def test_compose_accepts_the_file_which_exposes_no_secret_or_public_port() -> None:
    command = ["docker-compose", "--file", str(DEPLOY / "compose.yaml"), "config", "--format", "json"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    services = json.loads(result.stdout)["services"]
    assert {port["host_ip"] for service in services.values() for port in service.get("ports", ())} == {"127.0.0.1"}
    volumes = {name: {volume["source"] for volume in service["volumes"]} for name, service in services.items()}
    assert volumes["follower"] == {"join"}
    assert [name for name in services if "authority" in volumes[name]] == ["credentials"]
