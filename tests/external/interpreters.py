"""Runs a cluster and jobs on other interpreters: `make test-python-versions`.

    python -m tests.external.interpreters [PYTHON ...]

For each interpreter, a voter and a follower talk over TLS, a job runs on the follower and another on an SSH host, and
`doctor` examines all three. The starter project then trains until a promotion. Without arguments the interpreters are
conda-forge's oldest and newest supported ones, and the tests of SSH hosts also run with Python 3.8 on the host.
Environments are kept in .venv-pythons.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

import httpx

from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import Host
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, free_ports
from tests.support.pki import Authority
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[2]
ENVIRONMENTS = ROOT / ".venv-pythons"
CONDA_SPECS = {"conda-3.14": "python=3.14", "conda-3.15": "python=3.15"}
TOKEN = "a-token-for-the-interpreter-test"
JOB = """
import json, sys
print("job ran with", sys.version)
with open("result.json", "w") as file:
    json.dump(dict(counts=dict(runs=1)), file)
"""


def conda_python(name: str, spec: str) -> Path:
    """Install an interpreter from conda-forge, unless it is installed."""
    python = ENVIRONMENTS / name / "bin" / "python"
    if not python.exists():
        if shutil.which("micromamba") is None:
            sys.exit("micromamba is not on the PATH; install it, or name interpreters with ARGS")
        create = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(ENVIRONMENTS / name)]
        subprocess.run([*create, "--override-channels", "--channel", "conda-forge", spec], check=True)
    return python


def install(base: Path) -> Path:
    """Install this checkout into a virtual environment of an interpreter, and return the environment's Python."""
    venv = ENVIRONMENTS / f"venv-{hashlib.sha256(os.fsencode(base)).hexdigest()[:8]}"
    python = venv / "bin" / "python"
    if not (venv / "bin" / "pip").exists():
        subprocess.run([base, "-m", "venv", venv], check=True)
    pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "--no-compile", "-c", ROOT / "constraints.txt", "-e", ROOT], check=True)
    return python


def start_nodes(python: Path, folder: Path) -> list[NodeProcess]:
    """Start a voter without slots and a follower."""
    authority, token_file = Authority(folder / "pki"), folder / "token"
    token_file.touch(mode=0o600)
    token_file.write_text(TOKEN)
    voter_port, raft_port, follower_port = free_ports(3)
    members = f"voter=127.0.0.1:{voter_port}/{raft_port}"
    nodes: list[NodeProcess] = []
    for role, port, slots in (("voter", voter_port, 0), ("follower", follower_port, 1)):
        tls = authority.issue(role, voter=role == "voter")
        flags = ("--tls-ca", tls.ca, "--tls-cert", tls.cert, "--tls-key", tls.key, "--auth-token-file", token_file)
        node = NodeProcess(role, members, port, folder / role, role, slots, python=str(python), token=TOKEN)
        node.flags = (*map(str, flags), "--disk-floor-gib", "0")
        node.trust, node.preloaded = ssl.create_default_context(cafile=tls.ca), False
        node.environment = {"RINGRIFT_TLS_CA": str(tls.ca)}
        node.start()
        nodes.append(node)
    return nodes


def exercise(base: Path, python: Path, voter: NodeProcess, sshd: Sshd, folder: Path) -> None:
    """Run a job on the follower and on an SSH host, and `doctor` everywhere. Raises AssertionError."""

    def cli(*arguments: str) -> str:
        environment = {**os.environ, **voter.environment, "RINGRIFT_API": voter.url, "RINGRIFT_AUTH_TOKEN": TOKEN}
        command = [python, "-m", "ringrift_cluster", *arguments]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=300)
        assert result.returncode == 0, f"{arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def run_job(work: str, peer: str) -> None:
        wait_until(lambda: voter.get(f"/peers/{peer}")["peer"]["status"] == "alive", f"{peer} to join", 120)
        item = {"work_id": work, "work_type": "script", "template": "probe", "max_attempts": 1}
        voter.post("/work/add", item | {"needs": {"peers": [peer]}}).raise_for_status()
        wait_until(lambda: voter.get(f"/work/{work}")["work"]["status"] in ("completed", "failed"), work, 120)
        assert (view := voter.get(f"/work/{work}"))["work"]["status"] == "completed", view
        assert f"job ran with {version}" in cli("logs", work)
        assert json.loads(cli("doctor", peer, "--json"))["healthy"]

    version = subprocess.check_output([base, "-c", "import sys; print(sys.version)"], text=True).strip()
    wait_until(lambda: voter.get("/status")["ready"], "the voter to be ready", 120)
    voter.propose(ChangeSetting("template/probe", settings_codec.encode(Template(argv=("{python}", "-c", JOB)))))
    run_job("local", "follower")
    cli("init", str(folder / "connect-four"))
    cli("projects", "add", str(folder / "connect-four"))
    # The first model is promoted without a test.
    wait_until(
        lambda: voter.get("/status")["totals"].get("connect-four", {}).get("promotions", 0) > 1, "a promotion", 600
    )
    cli("configs", "pause", "connect-four")
    host = Host(
        "voter",
        "127.0.0.1",
        sshd.user,
        sshd.port,
        sshd.host_key,
        str(sshd.key_file),
        slots=1,
        python=str(base),
        root=str(folder / "host"),
    )
    voter.propose(ChangeSetting("host/ssh-host", settings_codec.encode(host)))
    run_job("remote", "ssh-host")
    cli("doctor", "voter")


def passes(base: Path) -> bool:
    """Test one interpreter and print the result."""
    version = subprocess.check_output([base, "--version"], text=True).strip()
    python = install(base)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        folder = Path(name)
        sshd, nodes = Sshd("asyncssh", folder / "sshd"), []
        try:
            nodes = start_nodes(python, folder)
            exercise(base, python, nodes[0], sshd, folder)
            assert [node.terminate(60) for node in reversed(nodes)] == [0, 0]
            assert not any("Traceback" in node.log for node in nodes)
        except (AssertionError, httpx.HTTPError, subprocess.SubprocessError):
            traceback.print_exc()
            print(*(node.log[-4000:] for node in nodes), f"FAILED {version} ({base})", sep="\n", flush=True)
            return False
        finally:
            for node in nodes:
                if node.alive:
                    node.kill()
            sshd.kill()
    print(f"passed {version} ({base})", flush=True)
    return True


def passes_ssh_host_tests(host_python: Path) -> bool:
    """Run the tests that start and stop jobs on an SSH host, with the given interpreter on the host."""
    environment = {**os.environ, "RINGRIFT_TEST_HOST_PYTHON": str(host_python)}
    command = [sys.executable, "-m", "pytest", "-q", "-k", "openssh"]
    selections = (
        ["tests/ringrift_cluster/extensions/ssh_hosts/test_driver.py"],
        ["--long", "test-slow", "tests/executors/agent/test_stop_target.py"],
    )
    runs = [subprocess.run([*command, *tests], cwd=ROOT, env=environment, check=False) for tests in selections]
    return not any(run.returncode for run in runs)


def main() -> int:
    interpreters = [Path(shutil.which(name) or name).absolute() for name in sys.argv[1:]]
    if not interpreters:
        interpreters = [conda_python(name, spec) for name, spec in CONDA_SPECS.items()]
    results = [passes(interpreter) for interpreter in interpreters]
    if not sys.argv[1:]:
        results.append(passes_ssh_host_tests(conda_python("conda-host", "python=3.8")))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
