"""The examples of the README, the engine guide, the Python client, external workers and /docs run as documented."""

from __future__ import annotations

import html
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.client import Client, NewWork
from tests.support.node_processes import TestCluster
from tests.support.preloaded import run_cli
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "training" / "python-client.md"
WORKER_PAGE = ROOT / "docs" / "reference" / "scheduling.md"


def read_python_programs(page: Path) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```", page.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)


@pytest.mark.cluster
def test_every_example_of_the_python_client_runs(tmp_path: Path) -> None:
    (worker,) = read_python_programs(WORKER_PAGE)
    # The example that reads the files of `fleet create` needs a cluster with TLS.
    others = [program for program in read_python_programs(PAGE) if "127.0.0.1:8770" in program]
    assert len(others) >= 4
    (script,) = re.findall(r"^ringrift-node settings set template/hello.*?(?=^```)", PAGE.read_text(), re.M | re.S)
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=3)
    try:
        cluster.start()
        node = cluster.leader()
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "RINGRIFT_API": node.url}
        subprocess.run(["bash", "-ec", script], env=environment, timeout=60, check=True)

        def build_command(program: str) -> list[str]:
            return [sys.executable, "-c", program.replace("127.0.0.1:8770", node.url)]

        output = "".join(
            subprocess.check_output(build_command(program), text=True, cwd=tmp_path, timeout=60) for program in others
        )
        with Client(node.url) as client:
            client.work_add(NewWork(work_id="external", work_type="selfplay"))
            with subprocess.Popen(build_command(worker)) as worker_process:
                try:
                    wait_until(lambda: client.work("external").work.status == "completed", "the worker's result")
                finally:
                    worker_process.kill()
    finally:
        cluster.stop()
    assert "WorkCompleted {'games': 3}" in output
    assert "not_found" in output
    assert (tmp_path / "sp-1" / "games.txt").read_text().split() == ["1", "2", "3"]


@pytest.mark.cluster
def test_the_rest_submission_of_the_readme_completes(tmp_path: Path) -> None:
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    (script,) = re.findall(r"^ringrift-node run -- echo hello.*?state dump", readme, re.M | re.S)
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=1)
    try:
        cluster.start()
        node = cluster.leader()
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "RINGRIFT_API": node.url}
        script = script.replace("http://127.0.0.1:8770", node.url)
        subprocess.run(["bash", "-ec", script], env=environment, timeout=60, check=True)
        wait_until(lambda: node.get("/work/hello-1")["work"]["status"] == "completed", "the job to end")
    finally:
        cluster.stop()


@pytest.mark.cluster
def test_the_first_example_and_the_submissions_of_the_api_page_work_on_a_new_cluster(tmp_path: Path) -> None:
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=1)
    try:
        cluster.start()
        node = cluster.leader()
        page = httpx.get(f"{node.url}/docs", timeout=60).text
        scripts = [html.unescape(block) for block in re.findall("<pre>(.*?)</pre>", page, re.DOTALL)]

        def run_script(script: str) -> str:
            command = ["bash", "-ec", script.replace("http://127.0.0.1:8770", node.url).replace("curl ", "curl -f ")]
            return subprocess.check_output(command, env={**os.environ, "API": node.url}, text=True, timeout=60)

        assert run_script(scripts[0]).splitlines()[-1] == "hello"
        for path in ("/commands", "/work/add", "/work/claim"):
            (script,) = (script for script in scripts if script.startswith(f"curl -X POST $API{path} "))
            run_script(script)
        assert node.get("/work/sp-1")["work"]["status"] != "pending"
    finally:
        cluster.stop()


#: An engine for a toy game in which a model is a number and the larger number wins more often.
ENGINE = {
    "model.py": """open(options["--out"], "w").write("0")""",
    "selfplay.py": """
games = (f"{options['--seed']} {n}\\n" for n in range(int(options["--games"])))
open(options["--out"], "w").writelines(games)""",
    "train.py": """
games = [line for path in sys.argv[1 : sys.argv.index("--init")] for line in open(path)]
open(options["--out"], "w").write(str(int(open(options["--init"]).read()) + 1))
print(len(games), "games")""",
    "match.py": """
import random
a, b = (int(open(path).read()) for path in sys.argv[1:3])
games, generator = int(options["--games"]), random.Random(options["--seed"])
wins = sum(generator.random() < (0.5 if a == b else 0.8 if a > b else 0.2) for _ in range(games))
print(f"{wins} won, {games - wins} lost, 0 drawn")""",
}


@pytest.mark.cluster
def test_the_engine_of_the_guide_gets_a_better_model(tmp_path: Path) -> None:
    guide = (ROOT / "docs" / "training" / "engine.md").read_text(encoding="utf-8")
    stages = re.findall(r"^ *```toml\n(.*?)^ *```", guide, re.DOTALL | re.M)[0]
    project = tmp_path / "othello"
    project.mkdir()
    (project / "ringrift.toml").write_text(stages)
    for name, code in ENGINE.items():
        (project / name).write_text(f"import sys\noptions = dict(zip(sys.argv, sys.argv[1:]))\n{code}\n")
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=2)
    try:
        cluster.start()
        url = cluster.leader().url
        adopted = run_cli("projects", "add", str(project), "--api", url)
        assert adopted.returncode == 0, adopted.stdout + adopted.stderr
        with Client(url) as client:
            wait_until(
                lambda: any(one.parent and one.promoted_at_ms for one in client.models().models), "a promotion", 60
            )
    finally:
        cluster.stop()
