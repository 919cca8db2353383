"""`openapi-python-client` generates a working client from a node's OpenAPI document. Run `make test-openapi-client`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from tests.support.endpoints import ENDPOINTS
from tests.support.http_server import serve_app

TOOLS = Path(__file__).parents[3] / ".venv-openapi" / "bin"
#: The generator knows no other media types than JSON, text and binary data.
CONFIG = """
content_type_overrides:
  application/msgpack: application/octet-stream
  application/x-ndjson: text/plain
  application/zip: application/octet-stream
"""
PROGRAM = """
import importlib, inspect, pkgutil, sys
import generated
from generated.api.work import get_work, get_work_work_id, post_work_add, post_work_cancel
from generated.models import Cancel, NewWork, ProblemDocument

client = generated.Client(sys.argv[1], raise_on_unexpected_status=True, httpx_args={"trust_env": False})
added = post_work_add.sync(client=client, body=NewWork(work_type="export", work_id="w-1", priority=70))
assert added.work_id == "w-1", added
(item,) = get_work.sync(client=client, work_type="export").items
assert item.spec.priority == 70, item
post_work_cancel.sync(client=client, body=Cancel(work_id="w-1"))
assert get_work_work_id.sync("w-1", client=client).work.status == "cancelled"
assert isinstance(get_work_work_id.sync("missing", client=client), ProblemDocument)

# Import every operation, and decode the response of every read that needs no arguments.
for entry in pkgutil.walk_packages(generated.api.__path__, "generated.api."):
    module, name = importlib.import_module(entry.name), entry.name.rpartition(".")[2]
    if not entry.ispkg:
        print(name)
        parameters = inspect.signature(module.sync_detailed).parameters.values()
        if name.startswith("get") and [p.name for p in parameters if p.default is p.empty] == ["client"]:
            if not name.startswith(("get_feed", "get_relay_channel", "get_fleet_installer")):
                module.sync_detailed(client=client)
"""


@pytest.mark.long("test-openapi-client")
def test_the_generated_client_has_every_operation_and_works(services: Services, tmp_path: Path) -> None:
    def run(*command: str | Path) -> str:
        environment = {**os.environ, "PATH": f"{TOOLS}{os.pathsep}{os.environ['PATH']}", "NO_PROXY": "*"}
        process = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)
        assert process.returncode == 0, process.stdout[-4000:] + process.stderr[-4000:]
        return process.stdout

    (tmp_path / "config.yaml").write_text(CONFIG)
    with serve_app(create_app(services)) as url:
        options = ("--meta", "none", "--output-path", "generated", "--config", "config.yaml", "--fail-on-warning")
        # The generator's own download times out after 5 s, which is too short on a busy machine.
        (tmp_path / "openapi.json").write_bytes(httpx.get(f"{url}/openapi.json", timeout=120, trust_env=False).content)
        run(TOOLS / "openapi-python-client", "generate", "--path", "openapi.json", *options)
        operations = run(TOOLS / "python", "-c", PROGRAM, url).split()
    assert len(operations) == len(ENDPOINTS)
