"""With real nodes, the secrets that only a worker has reach neither the cluster state nor a displayed log."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

FILE_KEY, SHELL_KEY, PLATFORM_KEY = "9f3b1c7e5a2d4086b7c1e9f0", "4d6a8b35c0ffee17d2a95e61", "71e0c3a9b85f42d6e1970abc"
LOGIN = 'echo "login $LOGIN $HF_TOKEN ${RUNPOD_API_KEY:-withheld}"'
MASKED_LOGIN = f"login {'$LOGIN':*<24} {'$HF_TOKEN':*<24} withheld\n"
#: The first line of the error ends in the middle of the key.
FAILURE = f'{LOGIN}; printf "error %0480d%s\\n" 0 "$LOGIN" >&2; exit 3'


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    cluster = TestCluster(tmp_path, voters=1, followers=1)
    cluster.configure_nodes()
    env_file = tmp_path / "programs.env"
    env_file.touch(0o600)
    env_file.write_text(f"LOGIN={FILE_KEY}\n")
    cluster.nodes["v1"].cpu_slots = 0
    cluster.nodes["f1"].flags = ("--program-env-file", str(env_file))
    cluster.nodes["f1"].environment = {"HF_TOKEN": SHELL_KEY, "RUNPOD_API_KEY": PLATFORM_KEY}
    try:
        for node in cluster.nodes.values():
            node.start()
        yield cluster
    finally:
        cluster.stop()


def read_log(node: NodeProcess, job: str, **params: str) -> str:
    return httpx.get(f"{node.url}/jobs/{job}/log", params=params, timeout=60).raise_for_status().text


def test_the_secrets_of_a_worker_are_masked_in_the_state_and_in_logs(cluster: TestCluster) -> None:
    voter, worker = cluster.leader(), cluster.nodes["f1"]
    escaped_failure = FAILURE.replace("{", "{{").replace("}", "}}")
    voter.propose(
        change_setting("template/fail", Template(("sh", "-c", escaped_failure))),
        change_setting("template/report", Template(("sh", "-c", "echo key $LOGIN"), summary=r"key (?P<used>\S+)")),
    )
    for name in ("fail", "report"):
        voter.post("/work/add", {"work_id": name, "work_type": name, "template": name}).raise_for_status()
    voter.post("/commands", {"work_id": "run", "argv": ["sh", "-c", FAILURE]}).raise_for_status()
    lines = [{"number": number, "text": FAILURE if number % 20 == 0 else "true"} for number in range(1, 61)]
    voter.post("/sweeps", {"work_type": "line", "lines": lines}).raise_for_status()
    jobs = ("fail.1", "run.1", "line-20.1", "line-40.1", "line-60.1")
    wait_until(lambda: all("$LOGIN" in str(voter.get(f"/jobs/{job}")) for job in jobs), "the masked errors")
    wait_until(lambda: voter.get("/work/report")["work"]["status"] == "completed", "the report")

    texts = [httpx.get(f"{voter.url}/state/dump").raise_for_status().text, voter.log, worker.log]
    assert "$LOGIN" in str(voter.get("/jobs/report.1"))
    for job in jobs:
        for params in ({}, {"follow": "true"}, {"whole": "true"}, {"search": "login"}, {"plain": "true"}):
            assert read_log(voter, job, **params) == MASKED_LOGIN
        texts.append(read_log(voter, job, stream="stderr"))
    assert not [text for text in texts if re.search(f"{FILE_KEY[:8]}|{SHELL_KEY[:8]}", text)]

    assert httpx.get(f"{voter.url}/jobs/fail.1/log", params={"exact": "true"}).status_code == 400

    # The voter has never had these secrets.
    def has_results() -> bool:
        return any(
            path.is_file() and b"run/stdout.log" in path.read_bytes()
            for path in (voter.folder / "artifacts").rglob("*")
        )

    wait_until(has_results, "the voter to store the results")
    worker.kill()
    assert read_log(voter, "run.1") == MASKED_LOGIN
    assert read_log(voter, "run.1", exact="true") == f"login {FILE_KEY} {SHELL_KEY} withheld\n"


def test_run_passes_the_exact_stdout_to_another_program(cluster: TestCluster) -> None:
    script = f'printf "\\377%s %.9s" "$LOGIN" "$HF_TOKEN"; {LOGIN} >&2'
    command = [sys.executable, "-m", "ringrift_cluster", "run", "--api", cluster.leader().url]

    def run(*options: str) -> subprocess.CompletedProcess[bytes]:
        argv = [*command, *options, "--", "sh", "-c", script]
        return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=120)

    piped = run()
    assert piped.stdout == b"\xff" + f"{FILE_KEY} {SHELL_KEY[:9]}".encode()
    assert MASKED_LOGIN.encode() in piped.stderr
    assert FILE_KEY.encode() not in run("--json").stdout
