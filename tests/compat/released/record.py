"""Records a release's data, once, in that release's tree: python -m tests.compat.released.record COMMIT

COMMIT/data.tar.xz      data directories of a voter `v1` and a follower `f1`, and a backup
COMMIT/rows.json        the rows that they hold
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import msgspec

from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.plans import PinTemplate
from statemachine.commands.tokens import CreateToken
from statemachine.replica import CommittedProposal
from statemachine.settings import codec as settings_codec
from statemachine.settings.autoscaling import Autoscaling
from statemachine.settings.templates import Template
from statemachine.types import Scope
from tests.ringrift_cluster.api.conftest import CONFIG, populate_cluster
from tests.support.node_processes import WORKLOAD, NodeProcess, TestCluster
from tests.support.waiting import wait_until

#: says where and how it ran, which is nobody's business
NOT_KEPT = re.compile(r"/(jobs|node\.log)$")
NODE = (sys.executable, "-m", "ringrift_cluster")


def run(node: NodeProcess, *commands: Command) -> list[Any]:
    """The results of commands that a node proposes."""
    body = msgspec.msgpack.encode([encode_command(command) for command in commands])
    answer = httpx.post(f"{node.url}/propose", content=body, headers={"content-type": "application/msgpack"})
    answer.raise_for_status()
    return [result.value for result in msgspec.msgpack.decode(answer.content, type=CommittedProposal).results]


def rows(directory: Path) -> Any:
    """All tables of a stopped node's data directory."""
    words = [*NODE, "state", "dump", "--json", "--data-dir", str(directory)]
    return json.loads(subprocess.run(words, check=True, capture_output=True).stdout)["tables"]


def run_command_with_secret(voter: NodeProcess) -> None:
    command = ["run", "--api", voter.url, "-e", "API_KEY=secret-of-command", "--", "true"]
    subprocess.run([*NODE, *command], check=True)


def store_settings_with_secrets(voter: NodeProcess) -> None:
    """Store a template, a pinned copy of its previous value, and a provider command, each with its own secret."""

    def define_template(secret: str) -> ChangeSetting:
        template = Template(argv=("true",), env={"API_KEY": secret, "RUN_NAME": "run-{work}"}, stdio="files")
        return ChangeSetting("template/keyed", settings_codec.encode(template))

    autoscaling = Autoscaling(provider=("provider", "--api-key", "secret-of-provider"))
    run(voter, define_template("secret-of-pinned-template"), PinTemplate("keyed", CONFIG))
    run(voter, define_template("secret-of-template"), ChangeSetting("autoscaling", settings_codec.encode(autoscaling)))


def record(into: Path) -> None:
    into.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        cluster = TestCluster(Path(scratch), voters=1, followers=1)
        try:
            cluster.start()
            program = Path(shutil.copy(WORKLOAD, scratch))
            template = Template(argv=("{python}", str(program), "--games", "{games}"), require_outputs=("games",))
            voter = cluster.nodes["v1"]
            run(voter, ChangeSetting("template/games", settings_codec.encode(template)))
            item = {"work_id": "real", "work_type": "games", "template": "games", "params": {"games": "3"}}
            voter.post("/work/add", item).raise_for_status()
            wait_until(lambda: voter.get("/work/real")["work"]["status"] == "completed", "the item to be done")
            run_command_with_secret(voter)
            remote_replica = SimpleNamespace(commit_commands=lambda *commands: run(voter, *commands))
            populate_cluster(remote_replica)  # type: ignore[arg-type]
            run(voter, CreateToken(name="operator", scope=Scope.ADMIN, sha256="ab" * 32))
            store_settings_with_secrets(voter)
            backup = ("cluster", "backup", str(Path(scratch, "backup")), "--state-only")
            subprocess.run([*NODE, *backup, "--api", voter.url], check=True)
            for node in cluster.nodes.values():
                node.terminate()
        finally:
            cluster.stop()
        (into / "rows.json").write_text(json.dumps(rows(voter.folder), indent=1, sort_keys=True) + "\n")
        with tarfile.open(into / "data.tar.xz", "w:xz") as packed:
            for name in ("v1", "f1", "backup"):
                packed.add(Path(scratch, name), name, filter=lambda file: None if NOT_KEPT.search(file.name) else file)


if __name__ == "__main__":
    record(Path(__file__).parent / sys.argv[1])
