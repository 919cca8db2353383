"""Write down what a release offers and stores, once, from its own tree: python -m tests.compat.released.record COMMIT

COMMIT/interface.json   what it offers to programs
COMMIT/types.json       the types of the Python client, by module
COMMIT/closed.json      the names that the client accepts in responses, where it refuses any other name
COMMIT/workloads.json   the public names that each module of the built-in workloads defines
COMMIT/data.tar.xz      data directories of a voter `v1` and a follower `f1`, and a backup
COMMIT/rows.json        the rows that they hold
"""

from __future__ import annotations

import ast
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

import executors.workloads
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.tokens import CreateToken
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import CommittedProposal
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import Scope
from tests.compat.released.interface import list_closed_sets, metrics, offered, types
from tests.ringrift_cluster.api.conftest import populate_cluster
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


def list_public_names(file: Path) -> list[str]:
    """Return the functions, classes and variables without a leading underscore that a module defines."""
    names: set[str] = set()
    for statement in ast.parse(file.read_text()).body:
        match statement:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                names.add(name)
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                names.add(name)
    return sorted(name for name in names if not name.startswith("_"))


def record_workloads(into: Path) -> None:
    package = Path(executors.workloads.__file__).parent
    lines = []
    for file in sorted(package.rglob("*.py")):
        module = ".".join(file.relative_to(package).with_suffix("").parts).removesuffix(".__init__")
        if not any(part.startswith("_") for part in module.split(".")):
            lines.append(f" {json.dumps(module)}: {json.dumps(list_public_names(file))}")
    (into / "workloads.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def record_closed_sets(into: Path) -> None:
    recording = {"level": SUPPORTED_FEATURE_LEVEL, "sets": list_closed_sets(SUPPORTED_FEATURE_LEVEL)}
    (into / "closed.json").write_text(json.dumps(recording, indent=1, sort_keys=True) + "\n")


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
            remote_replica = SimpleNamespace(commit_commands=lambda *commands: run(voter, *commands))
            populate_cluster(remote_replica)  # type: ignore[arg-type]
            run(voter, CreateToken(name="operator", scope=Scope.ADMIN, sha256="ab" * 32))
            samples = metrics(httpx.get(f"{voter.url}/metrics").text)
            subprocess.run([*NODE, "backup", str(Path(scratch, "backup")), "--api", voter.url], check=True)
            for node in cluster.nodes.values():
                node.terminate()
        finally:
            cluster.stop()
        (into / "rows.json").write_text(json.dumps(rows(voter.folder), indent=1, sort_keys=True) + "\n")
        with tarfile.open(into / "data.tar.xz", "w:xz") as packed:
            for name in ("v1", "f1", "backup"):
                packed.add(Path(scratch, name), name, filter=lambda file: None if NOT_KEPT.search(file.name) else file)
    found = offered()
    found["metrics"] = sorted({*found["metrics"], *samples})
    used = sorted(f"{kind.__module__}:{kind.__name__}" for kind in types(taken=True) | types(taken=False))
    (into / "types.json").write_text(json.dumps(used, indent=1) + "\n")
    (into / "interface.json").write_text(json.dumps(found, indent=1, sort_keys=True) + "\n")
    record_workloads(into)
    record_closed_sets(into)


if __name__ == "__main__":
    record(Path(__file__).parent / sys.argv[1])
