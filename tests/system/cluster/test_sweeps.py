"""Sweeps on real nodes: the guide's commands, a project's code, and the loss of a machine."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from executors.process.job_processes import find_job_pids
from ringrift_cluster.client import Client
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

GUIDE = Path(__file__).resolve().parents[3] / "docs" / "training" / "sweeps.md"


def run_script(cluster: TestCluster, directory: Path, *command: str) -> str:
    url = cluster.leader().url
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "RINGRIFT_API": url}
    arguments = [argument.replace("127.0.0.1:8770", url) for argument in command]
    return subprocess.check_output(arguments, cwd=directory, env=environment, text=True, timeout=180)


def read_example(language: str) -> str:
    return re.findall(rf"^```{language}\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE)[0]


def test_the_examples_of_the_guide_collect_their_results(cluster: TestCluster, tmp_path: Path):
    run_script(cluster, tmp_path, "bash", "-ec", read_example("sh"))
    assert (tmp_path / "results/rates-2/result.txt").read_text() == "rate 0.01\n"
    assert run_script(cluster, tmp_path, sys.executable, "-c", read_example("python")).split() == ["0", "81"]
    with Client(cluster.leader().url) as client:
        for number in (1, 50, 100):
            job = client.work(f"squares-{number}").job.job
            assert int(b"".join(client.job_log(job, follow=True))) == (number - 1) ** 2


def test_lines_run_in_the_code_of_a_project(cluster: TestCluster, tmp_path: Path):
    lines = ['python helper.py > "$RINGRIFT_OUT/path"'] * 6
    lines += [f"mkdir logs; echo {number} > logs/model; echo A=1 > .env" for number in range(7, 30)]
    lines += ["echo '# changed' >> helper.py", "! grep changed helper.py"] * 3
    (tmp_path / "lines").write_text("\n".join(lines))
    script = """
        ringrift-node init project
        echo 'import sys; print(sys.prefix != sys.base_prefix)' > project/helper.py
        ringrift-node pause --reason test; ringrift-node projects add project --no-try
        ringrift-node pause project; ringrift-node resume
        ringrift-node work add code --each lines --project ./project
        ringrift-node work wait --type code > waited
        ringrift-node work get --type code > downloaded
        ringrift-node run --id one --project ./project -- bash -c 'echo a > a; touch .env; exit 3' 2> ran || true
        ringrift-node work get one
    """
    run_script(cluster, tmp_path, "bash", "-ec", script)
    for number in range(7, 30):
        assert (tmp_path / f"code/code-{number}/logs/model").read_text() == f"{number}\n"
    assert [path.read_text().count("changed") for path in tmp_path.glob("code/*/helper.py")] == [1] * 3
    assert all(".env" in (tmp_path / name).read_text() for name in ("waited", "downloaded", "ran"))
    assert "work get one" in (tmp_path / "ran").read_text()
    assert sorted(path.name for path in (tmp_path / "one").iterdir()) == ["a", "omitted-files.txt"]
    assert [path.read_text() for path in tmp_path.glob("code/*/path")] == ["True\n"] * 6


def test_a_killed_node_repeats_only_unreported_lines_and_each_line_gets_its_own_result(
    cluster: TestCluster, tmp_path: Path
):
    starts, gate, follower = tmp_path / "starts", tmp_path / "gate", cluster.nodes["f1"]
    lines = [f"echo {number} | tee -a {starts}" for number in range(1, 301)]
    lines[149] += f"; until [ -e {gate} ]; do sleep 0.05; done"
    with Client(cluster.leader().url) as client:
        client.add_sweep("kill", lines)
        wait_until(lambda: client.work_progress("kill").unfinished == 1, "all but the long line", 120)
        wait_until(lambda: "150" in starts.read_text().split(), "the start of the long line")
        job = client.work("kill-150").job
        follower.kill()
        for pid in find_job_pids(str(follower.folder / "jobs" / f"{job.job}-{job.fence}")):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        gate.touch()
        follower.start()
        assert client.wait_for_work("kill").by_status == {"completed": 300}
        assert not client.download_outputs_of_type("kill", tmp_path / "results").missing
    assert Counter(starts.read_text().split()) - Counter(map(str, range(1, 301))) == {"150": 1}
    for number in range(1, 301):
        assert (tmp_path / f"results/kill-{number}/stdout.log").read_text() == f"{number}\n"


def test_the_files_of_a_completed_line_outlast_its_worker(cluster: TestCluster, tmp_path: Path):
    follower = cluster.nodes["f1"]
    with Client(cluster.leader().url) as client:
        client.add_sweep("last", [f"echo {number}" for number in range(50)])
        client.wait_for_work("last")
        follower.kill()
        try:
            assert not client.download_outputs_of_type("last", tmp_path).missing
        finally:
            follower.start()
    assert sorted(int(path.read_text()) for path in tmp_path.glob("last-*/stdout.log")) == list(range(50))


def test_a_failed_line_keeps_its_log_and_its_files_apart_from_those_of_its_retry(cluster: TestCluster, tmp_path: Path):
    follower, gate = cluster.nodes["f1"], tmp_path / "gate"
    with Client(cluster.leader().url) as client:
        client.add_sweep("flaky", [f"echo $RINGRIFT_JOB_ID | tee model; test -e {gate}"])
        assert client.wait_for_work("flaky").unsuccessful == 1
        follower.kill()
        try:
            assert b"".join(client.job_log("flaky-1.1", follow=True)) == b"flaky-1.1\n"
            client.download_outputs_of_type("flaky", tmp_path / "got")
        finally:
            follower.start()
        gate.touch()
        client.work_retry("flaky-1")
        client.wait_for_work("flaky")
        client.download_outputs_of_type("flaky", tmp_path / "got")
    assert (tmp_path / "got/failed/flaky-1.1/model").read_text() == "flaky-1.1\n"
    assert (tmp_path / "got/flaky-1/model").read_text().startswith("flaky-1.")


def test_a_line_reads_the_model_that_it_names(cluster: TestCluster, tmp_path: Path):
    (tmp_path / "model").write_text("weights")
    with Client(cluster.leader().url) as client:
        digest = client.upload(tmp_path / "model", kind="model", config="hex8_2p")
        client.add_sweep("read", [f'cat "{{model:hex8_2p/{digest[:12]}:.pt}}" > copy'])
        client.wait_for_work("read", timeout_s=120)
        client.download_outputs_of_type("read", tmp_path / "results")
    assert (tmp_path / "results/read-1/copy").read_text() == "weights"
