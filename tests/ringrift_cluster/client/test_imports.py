"""The client library and the CLI import neither the server nor unused modules."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringrift_cluster.api.app import create_app
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.pki import Authority

pytestmark = pytest.mark.system

SERVERS = ("starlette", "fastapi", "uvicorn", "pysyncobj", "cryptography", "asyncssh", "pydantic")
#: Prefixes of this project's own packages. Other packages may be loaded.
OWN = ("executors.", "ringrift_cluster.")
COMMANDS = (
    "ringrift_cluster.client",
    "ringrift_cluster.cli",
    "ringrift_cluster.protocol",
    "ringrift_cluster.compat",
)
#: Third-party packages that a command needs. Each was chosen because it imports quickly.
OTHERS = {"click", "msgspec", "typing_extensions"}
#: Slow standard library modules that a simple read-only command does not need.
SLOW = {"asyncio", "difflib", "multiprocessing", "shutil", "subprocess", "unittest", "xml"}
LIGHT = {
    "executors.backoff",
    "executors.engines",
    "executors.jobs",
    "executors.pacing",
    "executors.text",
    "executors.text.suggestions",
    "executors.text.log_gaps",
    "executors.text.numbers",
    "executors.text.plurals",
    "executors.text.secret_prefixes",
    "executors.text.units",
    "executors.engines.appearance",
    "executors.engines.positions",
    "executors.text.decoder_errors",
    "executors.text.files",
    "executors.engines.protocol",
    "executors.storage",
    "executors.storage.disk_errors",
    "executors.storage.metadata",
    "executors.types",
    "ringrift_cluster.connections",
    "ringrift_cluster.connections.local_token",
    "ringrift_cluster.connections.peer_user",
    "ringrift_cluster.connections.socket_table",
    "ringrift_cluster.api",
    "ringrift_cluster.config.settings_profiles",
    "ringrift_cluster.errors",
    "ringrift_cluster.fleet",
    "ringrift_cluster.fleet.errors",
    "ringrift_cluster.fleet.unfinished_creation",
    "ringrift_cluster.monitoring",
    "ringrift_cluster.monitoring.alerts",
    "ringrift_cluster.monitoring.alerts.availability",
    "ringrift_cluster.monitoring.alerts.failing_tasks",
    "ringrift_cluster.monitoring.alerts.grouping",
    "ringrift_cluster.monitoring.alerts.kinds",
    "ringrift_cluster.monitoring.alerts.responding_node",
    "ringrift_cluster.protocol.decoding",
    "ringrift_cluster.protocol.http_errors",
    "ringrift_cluster.protocol.problems",
    "statemachine.replica",
    "ringrift_cluster.security",
    "ringrift_cluster.security.secret_text",
}


def loaded(code: str) -> set[str]:
    """Return the modules that a new interpreter has loaded after running `code`."""
    told = subprocess.run(
        [sys.executable, "-c", f"import sys\n{code}\nprint(*sys.modules)"], capture_output=True, text=True, check=True
    )
    return set(told.stdout.split())


@pytest.mark.parametrize(
    "code",
    [
        "import ringrift_cluster.client",
        "from ringrift_cluster.client import Client\nClient('127.0.0.1:1')",
        *(
            f"import click\nfrom ringrift_cluster.cli.app import build_application\nall = build_application()\n"
            f"assert all.get_command(click.Context(all), {name!r})"
            for name in ("status", "work", "events")
        ),
    ],
)
def test_neither_the_client_nor_a_command_loads_a_server(code: str) -> None:
    found = loaded(code)
    assert not {name for name in found if name.split(".")[0] in SERVERS}
    own = {name for name in found if name.startswith(OWN)}
    assert {name for name in own if not name.startswith(COMMANDS)} <= LIGHT


def test_printing_the_version_loads_no_command() -> None:
    code = "sys.argv = ['ringrift-node', '--version']\nfrom ringrift_cluster.cli.main import main\nmain()"
    assert not {
        name for name in loaded(code) if name.startswith(("typer", "msgspec", "httpx", "ringrift_cluster.cli.a"))
    }


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve_app(create_app(build_services(FakeVoter("a", tmp_path_factory.mktemp("node")), {}))) as found:
        yield found


@pytest.mark.parametrize("words", [("status",), ("work", "list"), ("nodes",)], ids=" ".join)
def test_a_command_that_asks_a_node_imports_only_what_it_uses(words: tuple[str, ...], url: str) -> None:
    # Ignore modules that the interpreter loads at startup, such as coverage's hook.
    code = (
        f"before = {{*sys.modules}}\nsys.argv = {['ringrift-node', *words, '--api', url]}\n"
        "from ringrift_cluster.cli.main import main\n"
        "try: main()\nexcept SystemExit as end: assert not end.code\n"
        "print()\nprint(*({name for name, module in sys.modules.items() if module} - before))\nraise SystemExit"
    )
    told = subprocess.run([sys.executable, "-c", f"import sys\n{code}"], capture_output=True, text=True, check=True)
    packages = {name.partition(".")[0] for name in told.stdout.splitlines()[-1].split()}
    ours = {path.name for path in Path(__file__).parents[3].iterdir()}
    # Compiled extensions register additional module names.
    others = {name for name in packages - sys.stdlib_module_names - ours if not name.startswith(("_", "cython"))}
    assert others <= OTHERS
    assert not packages & SLOW


@pytest.mark.parametrize(
    ("command", "unused_modules"),
    [
        ("status", {"statemachine.commands", "statemachine.schema.tables", "hashlib", "tarfile"}),
        ("run", {"statemachine.state", "tarfile"}),
        ("jobs", {"statemachine.state", "tarfile"}),
        ("games", {"statemachine.state", "asyncio"}),
    ],
)
def test_a_frequent_command_leaves_out_slow_modules(command: str, unused_modules: set[str]) -> None:
    code = (
        "from ringrift_cluster.cli.app import build_application\nfrom ringrift_cluster.client import Client\n"
        f"assert build_application().find_command({command!r}) and Client.status and Client.overview"
    )
    assert not loaded(code) & {*unused_modules, "ringrift_cluster.client.operations.all_groups"}


@pytest.mark.parametrize(
    "check",
    [
        "Client.download",
        "AsyncClient('a:1').download",
        "'download' in dir(Client)",
        "'download' in dir(Client('a:1'))",
        "not hasattr(Client, 'unknown') and not hasattr(Client('a:1'), 'unknown')",
        "super(own := type('Own', (Client,), {}), own('a:1')).download",
    ],
)
def test_operations_that_are_not_loaded_yet_behave_like_methods(check: str) -> None:
    assert loaded(f"from ringrift_cluster.client import AsyncClient, Client\nassert {check}")


def test_a_client_reads_certificates_without_cryptography_until_one_is_revoked(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    made = f"Client('a:1', ca=pathlib.Path({str(authority.ca)!r}))"
    code = f"import pathlib\nfrom ringrift_cluster.client import Client\n{made}"
    assert not {"cryptography", "httpx"} & loaded(code)
    authority.ca.with_suffix(".crl").touch()
    assert "cryptography" in loaded(code.replace(made, f"try: {made}\nexcept Exception: pass"))


def test_pysyncobj_works_in_a_program_that_uses_the_client() -> None:
    code = (
        "import pysyncobj.syncobj as one\nbefore = dict(vars(one))\nimport ringrift_cluster.client\n"
        "assert dict(vars(one)) == before"
    )
    assert "pysyncobj" in loaded(code)
