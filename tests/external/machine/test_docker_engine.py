"""The Dockerfile and the Compose file on the Docker engine, with cgroup v2 and AppArmor."""

from __future__ import annotations

import json
import shlex

import pytest

from tests.external.containers.cluster import Cluster
from tests.external.containers.terminal import read_commands, replace_once
from tests.external.machine.guest import Guest
from tests.external.machine.programs import EXCEEDS_MEMORY_ONCE, MEMORY_LIMIT_BYTES, SAVES_SLOWLY
from tests.support.node_processes import free_ports

pytestmark = pytest.mark.long("test-machine")

PAGE = "docker.md"
VOTER = "voter-1"
IN_DEPLOY = "cd /srv/source/deploy\n"
#: `docker import` of the real files takes many minutes under emulation, so they are moved into an empty layer.
CREATE_BASE_IMAGE = """
tar -c -C /srv/container --no-recursion . | docker import - python:3.14-slim
mv /srv/container/* "$(docker image inspect --format '{{.GraphDriver.Data.UpperDir}}' python:3.14-slim)"
"""
#: One emulated core cannot keep three voters responsive. `make test-containers` runs all three.
OVERRIDDEN_SERVICES = {
    VOTER: {
        "environment": {"RINGRIFT_CLUSTER": f"{VOTER}={VOTER}:8770"},
        "healthcheck": {"interval": "1m", "timeout": "2m", "start_period": "10m"},
    },
    "voter-2": {"scale": 0},
    "voter-3": {"scale": 0},
}


@pytest.fixture(scope="module")
def cluster(guest: Guest) -> Cluster:
    """Follow "Build the image" and "Run a cluster with Compose", and connect the workstation through SSH."""
    guest.root.run("systemctl start docker")
    guest.root.run(CREATE_BASE_IMAGE)
    build = replace_once(read_commands(PAGE, "docker build"), "docker build", "docker build --build-arg EXTRAS=")
    guest.root.run(f"cd /srv/source\n{build}")
    override = json.dumps({"services": OVERRIDDEN_SERVICES})
    guest.root.run(f"{IN_DEPLOY}echo {shlex.quote(override)} > compose.override.yaml")
    guest.root.run(f"cd /srv/source\n{read_commands(PAGE, 'cd deploy')}")
    guest.root.run(IN_DEPLOY + read_commands(PAGE, "tokens add alice"))

    workstation = guest.workstation
    address = f"127.0.0.1:{free_ports(1)[0]}"
    ca_path, token_path = workstation.home / "ca.crt", workstation.home / "alice.token"
    workstation.run("ssh guest tar -c -C ringrift-compose ca.crt alice.token | tar -xm")
    workstation.run(f"ssh -O forward -L {address}:127.0.0.1:8770 guest")
    workstation.run(f"export RINGRIFT_API={address} RINGRIFT_TLS_CA={ca_path} RINGRIFT_AUTH_TOKEN_FILE={token_path}")
    cluster = Cluster(workstation, address, ca_path, token_path)
    cluster.wait_for_voters(VOTER)
    return cluster


def test_compose_forms_a_healthy_cluster_that_confines_its_jobs(cluster: Cluster, guest: Guest) -> None:
    cluster.wait_for_followers(1)
    confinement = """
        [ "$(id -u)" = 10001 ]
        grep -q '^CapBnd:.0*$' /proc/self/status
        grep -q '^[^ ]* / [^ ]* ro,' /proc/mounts
        grep -q docker-default /proc/self/attr/current
        mkdir -p "$HOME/.cache"
    """
    cluster.complete_job("confined", confinement)
    assert cluster.request("/status", anonymous=True).status_code == 401
    assert guest.root.run("docker ps --format '{{.Names}}' --filter health=healthy") == f"ringrift-{VOTER}-1"


def test_the_follower_reports_its_memory_limit_and_survives_an_oom_kill(cluster: Cluster, guest: Guest) -> None:
    (node_id,) = cluster.wait_for_followers(1)
    incarnation = cluster.get_node(node_id)["incarnation"]
    limit = f"--memory {MEMORY_LIMIT_BYTES} --memory-swap {MEMORY_LIMIT_BYTES}"
    guest.root.run(f"docker update {limit} ringrift-follower-1")
    cluster.submit("memory", EXCEEDS_MEMORY_ONCE)
    killed, _ = cluster.wait_for_completion("memory")
    assert killed["error_class"] == "oom"
    assert cluster.get_node(node_id)["incarnation"] == incarnation
    cluster.wait_for_memory_limit(node_id, MEMORY_LIMIT_BYTES)


def test_a_removed_follower_hands_over_its_job(cluster: Cluster, guest: Guest) -> None:
    cluster.submit("removal", SAVES_SLOWLY)
    cluster.wait_for_progress("removal")
    guest.root.run(f"{IN_DEPLOY}docker compose rm --stop --force --volumes follower")
    guest.root.run(f"{IN_DEPLOY}docker compose up --detach --no-deps follower")
    stopped, resumed = cluster.wait_for_completion("removal")
    assert stopped["peer"] != resumed["peer"]
