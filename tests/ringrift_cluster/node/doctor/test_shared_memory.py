"""The check of /dev/shm, and the size that the shipped container files give it."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

import ringrift_cluster
from ringrift_cluster.node.doctor.shared_memory import MIB, judge_shared_memory
from statemachine.conditions import Severity

DEPLOY = Path(ringrift_cluster.__file__).with_name("deploy")


@pytest.mark.parametrize(
    ("total_mib", "free_mib", "status"),
    [(64, 64, "warning"), (1024, 1024, "ok"), (8192, 100, "warning"), (8192, 8000, "ok"), (0, 0, "ok")],
)
def test_small_or_full_shared_memory_is_a_warning(total_mib: int, free_mib: int, status: str) -> None:
    check = judge_shared_memory(total_mib * MIB, free_mib * MIB)
    assert (check.severity, bool(check.remedy)) == (status, status == "warning")


def test_shipped_followers_pass_the_check() -> None:
    compose_size = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]["follower"]["shm_size"]
    documents = yaml.safe_load_all((DEPLOY / "kubernetes/followers.yaml").read_text())
    pod = next(document for document in documents if document["kind"] == "Deployment")["spec"]["template"]["spec"]
    name = next(mount["name"] for mount in pod["containers"][0]["volumeMounts"] if mount["mountPath"] == "/dev/shm")
    volume = next(volume["emptyDir"] for volume in pod["volumes"] if volume["name"] == name)
    assert volume["medium"] == "Memory"
    for gib in (compose_size.removesuffix("gb"), volume["sizeLimit"].removesuffix("Gi")):
        assert judge_shared_memory(int(gib) * 2**30, int(gib) * 2**30).severity is Severity.OK
