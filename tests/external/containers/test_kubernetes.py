"""The Kubernetes page of the manual, on a node with a real kubelet. The tests share one cluster."""

from __future__ import annotations

import json
import re
import shutil
import ssl
from collections.abc import Iterator
from typing import Any

import pytest

from tests.external.containers.cluster import NEEDS_HANDOVER, Cluster, wait_for
from tests.external.containers.kubernetes_node import CTR, IMAGE, start_kubernetes
from tests.external.containers.terminal import ROOT, Terminal, read_commands, replace_once

pytestmark = pytest.mark.long("test-kubernetes")

PAGE = "kubernetes.md"
VOTERS = ("voter-0", "voter-1", "voter-2")
MANIFESTS = "CLONE/deploy/kubernetes"
KUBECTL = "kubectl -n ringrift"
APPLY = f"kubectl apply --validate=strict --warnings-as-errors -k {MANIFESTS}"
MEMORY_LIMIT_BYTES = 512 * 2**20


def edit_manifest(terminal: Terminal, name: str, pattern: str, replacement: str) -> None:
    path = terminal.home / MANIFESTS / name
    text, count = re.subn(pattern, replacement, path.read_text())
    assert count == 1, pattern
    path.write_text(text)


def push_image(terminal: Terminal, tag: str) -> None:
    terminal.run(f"{CTR} images tag {IMAGE}:latest {IMAGE}:{tag}")
    edit_manifest(terminal, "kustomization.yaml", r"newName: .*\n( *)newTag: .*", rf"newName: {IMAGE}\n\1newTag: {tag}")


def list_pods(terminal: Terminal, component: str) -> dict[str, Any]:
    output = terminal.try_run(f"{KUBECTL} get pods --selector app.kubernetes.io/component={component} -o json").stdout
    return {pod["metadata"]["name"]: pod for pod in json.loads(output)["items"]}


def forward_port(terminal: Terminal) -> None:
    """Forward the port of voter-0. This has to be repeated whenever that pod has been replaced."""
    terminal.start("port-forward", f"exec {KUBECTL} port-forward pod/voter-0 8770 > /dev/null")


def wait_for_new_voter_pods(cluster: Cluster) -> None:
    def are_ready() -> bool:
        pods = list_pods(cluster.terminal, "voter").values()
        statuses = [status for pod in pods for status in pod["status"].get("containerStatuses", ())]
        return [status["ready"] for status in statuses] == [True] * len(VOTERS)

    wait_for(are_ready, "the voters' pods")
    forward_port(cluster.terminal)
    cluster.wait_for_voters(*VOTERS)


@pytest.fixture(scope="module")
def cluster(terminal: Terminal) -> Iterator[Cluster]:
    """Follow "Create the cluster". Only the image, the resources and the number of followers are changed."""
    start_kubernetes(terminal, volume_count=len(VOTERS) + 1)
    shutil.copytree(ROOT / "deploy" / "kubernetes", terminal.home / MANIFESTS)
    push_image(terminal, "first")
    edit_manifest(terminal, "voters.yaml", r"requests: \{cpu.*", "requests: {cpu: 250m, memory: 256Mi}")
    edit_manifest(terminal, "followers.yaml", r"limits: \{.*", f"limits: {{cpu: 1, memory: {MEMORY_LIMIT_BYTES}}}")
    edit_manifest(terminal, "followers.yaml", r"replicas: \d+", "replicas: 1")
    try:
        terminal.run(read_commands("security.md", "certs init"))
        for keyword in ("certs issue", "create namespace", "apply -k"):
            terminal.run(read_commands(PAGE, keyword))
        forward_port(terminal)
        root = Cluster(terminal, "127.0.0.1:8770", terminal.home / "certs/ca.crt", terminal.home / "root-token")
        root.wait_for_voters(*VOTERS)
        for keyword in ("tokens add alice", "generic ringrift-join"):
            terminal.run(read_commands(PAGE, keyword))
        yield root
    finally:
        terminal.run(f"{KUBECTL} get pods -o wide; {KUBECTL} get events | tail -20")
        terminal.run(f"{KUBECTL} logs --selector app.kubernetes.io/name=ringrift --prefix --tail 8 || true")


def test_the_steps_create_a_secure_cluster_under_the_restricted_policy(cluster: Cluster, terminal: Terminal) -> None:
    (follower_id,) = cluster.wait_for_followers(1)
    assert follower_id in terminal.run("ringrift-node nodes -o wide")
    facts = cluster.get_node(follower_id)["facts"]
    assert (facts["cpu_slots"], facts["ram_bytes"]) == (1, MEMORY_LIMIT_BYTES)
    cluster.complete_job("first")
    cluster.assert_secure_and_without_complaints()

    unconfined = terminal.try_run(f"{KUBECTL} run unconfined --image {IMAGE}:first --dry-run=server")
    assert "violates PodSecurity" in unconfined.stderr
    allowed_disruptions = f"{KUBECTL} get pdb voters -o jsonpath={{.status.disruptionsAllowed}}"
    wait_for(lambda: terminal.try_run(allowed_disruptions).stdout == "1", "the disruption budget to cover the voters")
    # The API server validates the shipped resources too, which this node could not provide.
    terminal.run(replace_once(APPLY, MANIFESTS, f"{ROOT}/deploy/kubernetes --dry-run=server"))


def test_a_deleted_follower_pod_hands_over_its_job(cluster: Cluster, terminal: Terminal) -> None:
    (old_id,) = cluster.wait_for_followers(1)
    cluster.submit("deleted", NEEDS_HANDOVER)
    cluster.wait_for_progress("deleted")
    terminal.run(f"{KUBECTL} delete pod --selector app.kubernetes.io/component=follower")
    stopped, resumed = cluster.wait_for_completion("deleted")
    assert stopped["peer"] == old_id != resumed["peer"]


def test_a_rolling_update_replaces_every_pod_and_loses_no_work(cluster: Cluster, terminal: Terminal) -> None:
    cluster.submit("updated", NEEDS_HANDOVER)
    cluster.wait_for_progress("updated")
    push_image(terminal, "second")
    terminal.run(f"{APPLY}; {KUBECTL} rollout status statefulset/voter; {KUBECTL} rollout status deployment/follower")
    wait_for_new_voter_pods(cluster)
    assert len(cluster.wait_for_completion("updated")) == 2
    for component in ("voter", "follower"):
        for pod in list_pods(terminal, component).values():
            assert pod["spec"]["containers"][0]["image"] == f"{IMAGE}:second"
            assert pod["status"]["containerStatuses"][0]["restartCount"] == 0


def test_all_voters_change_their_addresses_at_once(cluster: Cluster, terminal: Terminal) -> None:
    def list_addresses() -> set[str]:
        return {pod["status"].get("podIP", "") for pod in list_pods(terminal, "voter").values()}

    cluster_id = cluster.get("/status")["cluster_id"]
    followers = cluster.wait_for_followers(1)
    old_addresses = list_addresses()
    # kubectl can wait forever if a pod is recreated before kubectl has seen its deletion.
    terminal.run(f"{KUBECTL} delete pod {' '.join(VOTERS)} --now --wait=false")
    wait_for(lambda: not list_addresses() & old_addresses, "the end of the old pods")
    wait_for_new_voter_pods(cluster)
    cluster.complete_job("moved")
    assert cluster.get("/status")["cluster_id"] == cluster_id
    assert cluster.list_live_followers() == followers


def test_a_voter_loads_a_renewed_certificate_without_a_restart(cluster: Cluster, terminal: Terminal) -> None:
    incarnation = cluster.get_node("voter-0")["incarnation"]
    create_secret = read_commands(PAGE, "create namespace").split("\n", 2)[2]
    terminal.run("ringrift-node cluster certs renew voter-0 --dir certs")
    terminal.run(f"{KUBECTL} delete secret ringrift-voters\n{create_secret}")
    renewed = (terminal.home / "certs/voter-0.crt").read_text()
    wait_for(
        lambda: ssl.get_server_certificate(("127.0.0.1", 8770)) == renewed, "the new certificate", retry_on=(OSError,)
    )
    assert cluster.get_node("voter-0")["incarnation"] == incarnation


def test_followers_are_scaled_and_join_with_a_replaced_value(cluster: Cluster, terminal: Terminal) -> None:
    def scale_followers(count: int) -> None:
        edit_manifest(terminal, "followers.yaml", r"replicas: \d+", f"replicas: {count}")
        terminal.run(APPLY)
        wait_for(lambda: len(cluster.list_live_followers()) == count, f"{count} followers")

    scale_followers(0)
    (old_token,) = set(re.findall(r'"(join-\w+)"', terminal.run("ringrift-node cluster tokens list --json")))
    terminal.run(f"ringrift-node cluster tokens revoke {old_token}")
    terminal.run(f"ringrift-node nodes join-command --env > join.env; {KUBECTL} delete secret ringrift-join")
    terminal.run(read_commands(PAGE, "generic ringrift-join"))
    scale_followers(1)


def test_a_volume_is_replaced_through_a_voter_that_does_not_lead(cluster: Cluster, terminal: Terminal) -> None:
    def get_log_id() -> str:
        return next(row["log_id"] for row in cluster.get("/raft/voters")["voters"] if row["node_id"] == "voter-2")

    if cluster.get("/raft/voters")["leader_id"] != "voter-1":
        terminal.run("ringrift-node cluster leader --transfer --to voter-1")
    wait_for(lambda: cluster.get("/raft/voters")["leader_id"] == "voter-1", "voter-1 to lead")
    old_log_id = get_log_id()
    terminal.run(read_commands(PAGE, "voters remove"))
    cluster.wait_for_voters(*VOTERS)
    assert get_log_id() != old_log_id
    cluster.complete_job("replaced")
