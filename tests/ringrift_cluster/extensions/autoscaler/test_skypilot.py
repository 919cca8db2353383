"""The SkyPilot provider, with a simulated SkyPilot and a simulated node program."""

from __future__ import annotations

import json
import runpy
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import ringrift_cluster


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    def status(patterns: list[str], **options: object) -> list[dict[str, str]]:
        names = ("rented-5c0e1f7a-1", "notebook")
        return [{"name": name} for name in names if any(fnmatch(name, pattern) for pattern in patterns)]

    sky = SimpleNamespace(status=status, get=lambda result: result, StatusRefreshMode=SimpleNamespace(AUTO="AUTO"))
    monkeypatch.setitem(sys.modules, "sky", sky)
    monkeypatch.setenv("SKYPILOT_DISABLE_USAGE_COLLECTION", "")  # restored after the test
    return runpy.run_path(str(Path(ringrift_cluster.__file__).parent / "deploy/providers/skypilot.py"))


def test_only_rented_machines_are_listed(provider: dict[str, Any]) -> None:
    assert [machine["name"] for machine in provider["list_machines"]()] == ["rented-5c0e1f7a-1"]


@pytest.mark.parametrize("cloud", ["AWS", "GCP", "Azure", "Lambda"])
def test_the_node_gets_the_notice_url_and_is_restarted_after_failures(
    provider: dict[str, Any], tmp_path: Path, cloud: str
) -> None:
    programs = tmp_path / "node/bin"
    programs.mkdir(parents=True)
    node = (
        'echo "$RINGRIFT_NOTICE_URL" >>~/starts; case $(wc -l <~/starts) in *1) exit 75 ;; *2) exit 1 ;; esac; exit 2'
    )
    for name, script in (("ringrift-node", node), ("sleep", "")):
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    environment = {
        "HOME": str(tmp_path),
        "PATH": f"{programs}:/usr/bin:/bin",
        "SKYPILOT_CLUSTER_INFO": json.dumps({"cluster_name": "rented-1", "cloud": cloud}),
    }
    assert subprocess.run(["sh", "-c", provider["RUN"]], env=environment, check=False).returncode == 2
    assert (tmp_path / "starts").read_text().splitlines() == [provider["NOTICE_URLS"].get(cloud, "")] * 3
