"""What a release offers to programs: commands, routes and their fields, metrics, client names, settings, workloads.

    python -m tests.compat.released.interface > tests/compat/released/COMMIT/interface.json

writes the list of a release, once, from its own tree. Later releases offer all of it (`test_released.py`).
"""

from __future__ import annotations

import asyncio
import inspect
import json
import pkgutil
import sys
import tempfile
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal, get_args, get_origin, get_type_hints

import httpx
from msgspec import Struct
from prometheus_client.parser import text_string_to_metric_families

import executors.workloads
from executors.jobs.logs import JobLogReader
from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from executors.storage.store import BlobStore
from ringrift_cluster import client
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import AgentStatus, NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.cli.app import app
from ringrift_cluster.client.operations import Operations
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.connections.limits import ConnectionTracker
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.extensions.ssh_hosts.gateway import Gateway
from ringrift_cluster.node.lifecycle import BlockedLoopDetector
from ringrift_cluster.node.local_agent import LocalAgent
from ringrift_cluster.security.tls import NodeTlsContexts
from statemachine.old_names import MOVED
from statemachine.settings import codec as settings_codec
from statemachine.types import Gpu
from statemachine.versioned_structs import struct_type_at_level
from tests.ringrift_cluster.api.conftest import DirectHeartbeats, populate_cluster
from tests.ringrift_cluster.raft.loopback import Loopback
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_replica import MemoryReplica
from tests.support.pki import Authority


async def answers(directory: Path, *paths: str) -> list[str]:
    """What a voter that speaks TLS and has a GPU answers at each path."""
    replica = MemoryReplica()
    populate_cluster(replica)
    async with Loopback(directory / "voter", "a") as cluster:
        await cluster.start()
        voter = cluster.running["a"]

        def hire(cluster_id: str) -> Any:
            raise AssertionError("nobody is hired here")

        sealed = NodeTlsContexts(Authority(directory / "pki").issue("a")).metrics()
        gateway = Gateway.metrics(SimpleNamespace(hosts={}))  # type: ignore[arg-type]
        own = {**voter.counters.metrics(), **LocalAgent(voter, hire).metrics(), **BlockedLoopDetector(None).metrics()}
        scaling = Autoscaler.metrics(SimpleNamespace(decision=None))  # type: ignore[arg-type]
        own |= {**sealed, **ConnectionTracker().metrics(), **gateway, **scaling}
    services = Services(
        replica=replica,
        extensions=EXTENSION_PARTS,
        heartbeats=DirectHeartbeats(replica),
        agent=lambda: AgentStatus(healthy=True),
        gpus=lambda: [GpuTelemetry(Gpu("GPU-0"), GpuReading(9, 80, 93, 71), 0, False)],
        files=NodeFileServices(BlobStore(directory / "blobs"), JobLogReader(directory)),
        process=NodeProcessControl(lambda order: None, counters=lambda: own),
    )
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
        return [(await http.get(path)).text for path in paths]


def metrics(text: str) -> set[str]:
    """The names of all samples."""
    return {sample.name for family in text_string_to_metric_families(text) for sample in family.samples}


def commands(command: Any, words: str = "") -> dict[str, list[str]]:
    """Each command with its options, by the words that one types."""
    found = {words: sorted(name for p in command.params for name in (*p.opts, *p.secondary_opts) if name[0] == "-")}
    for name, below in getattr(command, "commands", {}).items():
        found |= commands(below, f"{words} {name}".strip())
    return found


def routes(document: dict[str, Any]) -> dict[str, dict[str, list[str]]]:
    """Each route of an OpenAPI document with the names in its query, its body and its answer, at any depth."""
    shapes = document["components"]["schemas"]

    def names(schema: Any, above: tuple[str, ...] = ()) -> set[str]:
        if not isinstance(schema, dict):
            return set()
        found: set[str] = set()
        if "$ref" in schema:
            shape = schema["$ref"].rpartition("/")[2]
            if shape not in above:
                found |= names(shapes[shape], (*above, shape))
        for name, field in schema.get("properties", {}).items():
            found |= {name, *(f"{name}.{below}" for below in names(field, above))}
        for part in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
            found |= names(part, above)
        return found | names(schema.get("items"), above)

    def body(message: dict[str, Any]) -> list[str]:
        return sorted(names(message.get("content", {}).get("application/json", {}).get("schema")))

    return {
        f"{method.upper()} {path}": {
            "query": sorted(p["name"] for p in operation.get("parameters", ()) if p["in"] == "query"),
            "body": body(operation.get("requestBody", {})),
            "answer": sorted(
                {name for code, answer in operation["responses"].items() if code[0] == "2" for name in body(answer)}
            ),
        }
        for path, operations in document["paths"].items()
        for method, operation in operations.items()
    }


def library(module: Any) -> dict[str, dict[str, list[str]]]:
    """Each public name of the client library; of a class also its methods with their parameters."""
    return {
        name: {
            method: [*inspect.signature(function).parameters]
            for method, function in inspect.getmembers(getattr(module, name), inspect.isfunction)
            if not method.startswith("_")
        }
        for name in module.__all__
    }


def types(*, taken: bool) -> set[type]:
    """The types of the client's arguments, or of what it gives back, with all that they hold."""
    methods = [method for owner in Operations.__mro__ for method in vars(owner).values()]
    hints = [get_type_hints(method._flow) for method in methods if hasattr(method, "_flow")]
    return {kind for of in hints for name, hint in of.items() if (name != "return") is taken for kind in own(hint)}


def own(hint: Any) -> Iterator[type]:
    """The Structs and enums in a type, and those that they hold."""
    if isinstance(hint, type) and issubclass(hint, Struct | Enum):
        yield hint
        for held in get_type_hints(hint).values():
            yield from own(held)
    for part in get_args(hint):
        yield from own(part)


def list_closed_sets(level: int) -> dict[str, list[str]]:
    """Return the only names that a client accepts in responses: values of enums, and fields of strict types."""
    closed_sets = {}
    for kind in sorted(types(taken=False), key=repr):
        if not issubclass(kind, Struct):
            continue
        kind_at_level = struct_type_at_level(kind, level)
        if kind.__struct_config__.forbid_unknown_fields:
            closed_sets[kind.__name__] = sorted(kind_at_level.__struct_fields__)
        for name, hint in get_type_hints(kind).items():
            if values := list_enum_values(hint):
                closed_sets[f"{kind.__name__}.{name}"] = sorted(values)
    return closed_sets


def list_enum_values(hint: Any) -> list[str]:
    if isinstance(hint, type) and issubclass(hint, Enum):
        return [str(member.value) for member in hint]
    if get_origin(hint) is Literal:
        return [str(value) for value in get_args(hint)]
    return [value for part in get_args(hint) for value in list_enum_values(part)]


def variables() -> list[str]:
    """The environment variables that a node reads."""
    aliases = (getattr(field.validation_alias, "choices", ()) for field in Settings.model_fields.values())
    return sorted({str(name) for names in aliases for name in names})


def workloads() -> list[str]:
    """The importable modules of the built-in workloads, including the released names of those that have moved."""
    names = {module.name for module in pkgutil.iter_modules(executors.workloads.__path__)}
    prefix = "executors.workloads."
    return sorted(names | {name.removeprefix(prefix) for name in MOVED if name.startswith(prefix)})


def offered() -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as scratch:
        document, samples = asyncio.run(answers(Path(scratch), "/openapi.json", "/metrics"))
    return {
        "commands": commands(app),
        "routes": routes(json.loads(document)),
        "metrics": sorted(metrics(samples)),
        "client": library(client),
        "node settings": sorted(Settings.model_fields),
        "cluster settings": {name: sorted(group.__struct_fields__) for name, group in settings_codec.GROUPS.items()},
        "variables": variables(),
        "workloads": workloads(),
    }


#: how the first release recorded the client itself among the parameters of its methods; no caller names it
RECEIVER = "session"


def lost(old: Any, new: Any, where: str = "") -> Iterator[str]:
    """What an earlier list has and a later one has not."""
    if isinstance(old, dict):
        for key, value in old.items():
            if key in new:
                yield from lost(value, new[key], f"{where}{key}: ")
            else:
                yield f"{where}{key}"
    else:
        yield from (f"{where}{name}" for name in old if name not in new and name != RECEIVER)


if __name__ == "__main__":
    json.dump(offered(), sys.stdout, indent=1, sort_keys=True)
