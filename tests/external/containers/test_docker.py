"""The Docker page of the manual, with the Docker client and Docker Compose, and with podman as the engine."""

from __future__ import annotations

import json
import shutil
import ssl
from collections.abc import Iterator

import pytest

from tests.external.containers.cluster import NEEDS_HANDOVER, Cluster, wait_for
from tests.external.containers.terminal import ROOT, Terminal, read_commands, replace_once
from tests.support.gpu_cards import L4, simulate_gpu_machine

pytestmark = pytest.mark.long("test-containers")

PAGE = "docker.md"
VOTERS = ("voter-1", "voter-2", "voter-3")
MEMORY_LIMIT_BYTES = 400 * 2**20
#: podman schedules health checks with systemd timers, so without systemd the test has to run them.
RUN_HEALTH_CHECKS = """
while sleep 3; do
    podman ps --quiet --filter health=starting --filter health=unhealthy | xargs -rn1 podman healthcheck run
done
"""
#: Exceeds the memory limit in its first job only.
EXCEEDS_MEMORY_ONCE = f"""
if mkdir /data/exceeded; then exec python3 -c 'b"x" * {2 * MEMORY_LIMIT_BYTES}'; fi
"""
#: Succeeds only if a job finds the driver's program and its library.
USE_DRIVER = "nvidia-smi --query-gpu=name; python -c 'import pynvml; pynvml.nvmlInit()'"


@pytest.fixture(scope="module")
def cluster(terminal: Terminal) -> Iterator[Cluster]:
    """Follow "Run a cluster with Compose"."""
    (terminal.home / "deploy").mkdir()
    shutil.copy(ROOT / "deploy" / "compose.yaml", terminal.home / "deploy")
    terminal.run('mkdir -p .docker/cli-plugins; ln -s "$(command -v docker-compose)" .docker/cli-plugins')
    terminal.start("podman", 'exec podman system service --time 0 "$DOCKER_HOST"')
    wait_for(lambda: terminal.try_run("docker version").returncode == 0, "podman's Docker API")
    terminal.start("health-checks", RUN_HEALTH_CHECKS)
    try:
        for keyword in ("cd deploy", "ringrift-node nodes\n", "tokens add alice"):
            terminal.run(read_commands(PAGE, keyword))
        credentials = terminal.home / "ringrift-compose"
        cluster = Cluster(terminal, "127.0.0.1:8770", credentials / "ca.crt", credentials / "alice.token")
        cluster.wait_for_voters(*VOTERS)
        yield cluster
    finally:
        terminal.run("podman ps --all; podman ps --all --quiet | xargs -rn1 podman logs --names --tail 10")
        terminal.run("podman rm --all --force --time 0")


def start_follower(cluster: Cluster, name: str, options: str = "") -> str:
    """Follow "Add a follower to an existing cluster" on the network of Compose, and return the node's ID."""
    others = cluster.list_live_followers()
    cluster.terminal.run(read_commands(PAGE, "> join.env"))
    options = f"--name {name} --network ringrift_default {options}"
    cluster.terminal.run(replace_once(read_commands(PAGE, "docker run"), "--gpus all", options))
    (node_id,) = wait_for(lambda: cluster.list_live_followers() - others, f"{name} to join")
    return node_id


def stop_container(terminal: Terminal, name: str) -> None:
    terminal.run(f"docker stop {name}")
    assert terminal.run(f"docker inspect --format '{{{{.State.ExitCode}}}}' {name}") == "0"


def test_compose_forms_a_secure_and_healthy_cluster(cluster: Cluster, terminal: Terminal) -> None:
    cluster.wait_for_followers(1)
    confinement = """
        [ "$(id -u)" = 10001 ]
        grep -q '^CapBnd:.0*$' /proc/self/status
        grep -q '^[^ ]* / [^ ]* ro,' /proc/mounts
        [ "$(ls /etc/ringrift)" = value ]
    """
    cluster.complete_job("confined", confinement)
    cluster.assert_secure_and_without_complaints()
    show_health = "docker inspect --format '{{.State.Health.Status}}' $(docker compose ps --quiet voter-{1,2,3})"
    wait_for(lambda: terminal.try_run(show_health).stdout.split() == ["healthy"] * 3, "three healthy voters")

    services = json.loads(terminal.run("docker compose config --format json"))["services"]
    assert {port["host_ip"] for service in services.values() for port in service.get("ports", ())} == {"127.0.0.1"}
    volumes = {name: {volume["source"] for volume in service["volumes"]} for name, service in services.items()}
    assert [name for name in services if "authority" in volumes[name]] == ["credentials"]


def test_the_node_reaps_orphans_as_pid_1(cluster: Cluster, terminal: Terminal) -> None:
    cluster.wait_for_followers(1)
    in_follower = "docker compose exec follower"
    orphan = terminal.run(f"{in_follower} sh -c 'sleep 3600 > /dev/null 2>&1 & echo $!'")
    assert terminal.run(f"{in_follower} grep PPid /proc/{orphan}/status").split() == ["PPid:", "1"]
    terminal.run(f"{in_follower} sh -c 'kill {orphan}'")
    # A process that has exited stays in /proc until its parent reaps it.
    wait_for(lambda: terminal.try_run(f"{in_follower} test ! -e /proc/{orphan}").returncode == 0, "the reaping")


def test_a_follower_offers_its_limits_and_survives_an_oom_kill(cluster: Cluster, terminal: Terminal) -> None:
    cluster.wait_for_followers(1)
    node_id = start_follower(cluster, "limited", f"--cpus 1 --memory {MEMORY_LIMIT_BYTES}")
    node = cluster.get_node(node_id)
    assert (node["facts"]["cpu_slots"], node["facts"]["ram_bytes"]) == (1, MEMORY_LIMIT_BYTES)

    cluster.submit("memory", EXCEEDS_MEMORY_ONCE, node_id)
    killed, _ = cluster.wait_for_completion("memory")
    assert killed["error_class"] == "oom"
    assert cluster.get_node(node_id)["incarnation"] == node["incarnation"]
    stop_container(terminal, "limited")


def test_a_stopped_follower_hands_over_its_job_and_can_rejoin(cluster: Cluster, terminal: Terminal) -> None:
    (first_id,) = cluster.wait_for_followers(1)
    cluster.submit("handover", NEEDS_HANDOVER)
    cluster.wait_for_progress("handover")
    second_id = start_follower(cluster, "second")
    stop_container(terminal, "ringrift-follower-1")
    assert [job["peer"] for job in cluster.wait_for_completion("handover")] == [first_id, second_id]

    stop_container(terminal, "second")
    terminal.run("docker start ringrift-follower-1")
    assert cluster.wait_for_followers(1) == {first_id}


def test_jobs_find_a_driver_that_is_mounted_as_on_gke(cluster: Cluster, terminal: Terminal) -> None:
    """GKE mounts the driver's files, but sets no search path."""
    driver = terminal.home / "nvidia"
    simulate_gpu_machine(driver / "lib64", L4)
    (driver / "bin").mkdir()
    (driver / "lib64" / "nvidia-smi").rename(driver / "bin" / "nvidia-smi")
    options = f"--volume {driver}:/usr/local/nvidia:ro --env FAKE_NVML=/usr/local/nvidia/lib64/nvml-script"
    cluster.wait_for_followers(1)
    node_id = start_follower(cluster, "gpu", options)
    cluster.complete_job("driver", USE_DRIVER, node_id)
    assert cluster.get("/gpus")["offered"] == 1
    stop_container(terminal, "gpu")


def test_credentials_are_renewed_without_a_restart(cluster: Cluster, terminal: Terminal) -> None:
    def hash_credentials() -> set[str]:
        paths = {**dict.fromkeys(VOTERS, "node.crt"), "follower": "value"}
        return {terminal.run(f"docker compose exec {name} sha256sum /etc/ringrift/{paths[name]}") for name in paths}

    def list_incarnations() -> dict[str, int]:
        return {node_id: cluster.get_node(node_id)["incarnation"] for node_id in (*VOTERS, follower_id)}

    (follower_id,) = cluster.wait_for_followers(1)
    incarnations = list_incarnations()
    old_hashes = hash_credentials()
    old_certificate = ssl.get_server_certificate(("127.0.0.1", 8770))
    terminal.run(read_commands(PAGE, "certs renew"))
    assert not hash_credentials() & old_hashes
    wait_for(lambda: ssl.get_server_certificate(("127.0.0.1", 8770)) != old_certificate, "the new certificate")
    assert list_incarnations() == incarnations


def test_down_hands_over_and_keeps_the_data(cluster: Cluster, terminal: Terminal) -> None:
    cluster_id = cluster.get("/status")["cluster_id"]
    cluster.submit("down", NEEDS_HANDOVER)
    cluster.wait_for_progress("down")
    terminal.run("docker compose down; docker compose up --detach")
    cluster.wait_for_voters(*VOTERS)
    assert len(cluster.wait_for_completion("down")) == 2
    assert cluster.get("/status")["cluster_id"] == cluster_id
    cluster.assert_secure_and_without_complaints()

    terminal.run("docker compose down --volumes")
    assert not terminal.run("docker volume ls --quiet --filter name=ringrift_")
