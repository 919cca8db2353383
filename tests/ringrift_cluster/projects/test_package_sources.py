"""Each package comes from the source that uv would use, and a node gets the same file from its own mirror."""

from __future__ import annotations

import base64
import functools
import hashlib
import http.server
import subprocess
import sys
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import uv

from executors.storage.file_copies import remove_tree
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.package_resolution import lock_packages, open_local_store
from tests.executors.packages.trees import run_script
from tests.ringrift_cluster.projects.test_package_resolution import Checkout, list_pins
from tests.support.checkouts import git
from tests.support.wheels import configure_air_gapped_machine, write_source_package, write_wheel

pytestmark = pytest.mark.system

PROJECT = "[project]\nname = 'toy'\nversion = '1'\nrequires-python = '>=3.11'\ndependencies = ['board']\n"
LOGIN = "me:hunter2"


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        expected = f"Basic {base64.b64encode(LOGIN.encode()).decode()}"
        if self.path.startswith("/private") and self.headers["Authorization"] != expected:
            self.send_error(401)
        else:
            super().do_GET()


class Indexes:
    """Indexes with the same versions. Each package prints the index that has built it."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.host = folder, f"127.0.0.1:{port}"
        for index in ("main", "gpu", "private"):
            self.publish(index, index)

    def publish(self, index: str, label: str) -> None:
        write_wheel(self.folder / index / "board", "board", "1", ["dice"], label=label)
        write_wheel(self.folder / index / "dice", "dice", "1", label=label)

    def use_on_new_machine(self, index: str, login: str = "") -> None:
        (self.folder.parent / "pip.conf").write_text(f"[global]\nindex-url = http://{login}{self.host}/{index}\n")
        remove_tree(open_local_store().root)


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Checkout:
    checkout = Checkout(tmp_path, configure_air_gapped_machine(tmp_path, monkeypatch))
    checkout.write(".python-version", f"3.{sys.version_info.minor}\n")
    return checkout


@pytest.fixture
def indexes(tmp_path: Path, checkout: Checkout) -> Iterator[Indexes]:
    handler = functools.partial(Handler, directory=tmp_path / "served")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        indexes = Indexes(tmp_path / "served", server.server_port)
        indexes.use_on_new_machine("main")
        yield indexes
        server.shutdown()


def build_and_read_labels(checkout: Checkout, packed: PackedCodeVersion) -> list[str]:
    remove_tree(packed.file.with_name("tree"))
    tree = checkout.build(packed)
    return [run_script(tree, name)[0] for name in ("board", "dice")]


def read_lock_text(packed: PackedCodeVersion) -> str:
    with tarfile.open(packed.file) as tar:
        return tar.extractfile("pylock.ringrift.toml").read().decode()


@pytest.mark.parametrize("source", ["pyproject.toml", "uv.lock", "pylock.toml"])
def test_an_explicit_index_supplies_only_its_packages(checkout: Checkout, indexes: Indexes, source: str) -> None:
    index = f"[[tool.uv.index]]\nname = 'gpu'\nurl = 'http://{indexes.host}/gpu'\nexplicit = true\n"
    checkout.write("pyproject.toml", f"{PROJECT}{index}[tool.uv.sources]\nboard = {{ index = 'gpu' }}\n")
    options = ("--no-cache", "--default-index", f"http://{indexes.host}/main", "--python", sys.executable)
    subprocess.run([uv.find_uv_bin(), "export", "-qo", "pylock.toml", *options], cwd=checkout.path, check=True)
    checkout.use(source)
    assert build_and_read_labels(checkout, checkout.pack()) == ["gpu", "main"]


def test_a_node_gets_the_locked_files_from_its_own_mirror(checkout: Checkout, indexes: Indexes) -> None:
    checkout.write("requirements.txt", "board\n")
    indexes.use_on_new_machine("private", f"{LOGIN}@")
    packed = checkout.pack()
    assert "hunter2" not in read_lock_text(packed)
    assert indexes.host not in read_lock_text(packed)
    (indexes.folder / "private").rename(indexes.folder / "mirror")
    indexes.use_on_new_machine("main")
    with pytest.raises(BadProject, match=r"(?i)hash"):
        checkout.build(packed)
    indexes.use_on_new_machine("mirror")
    assert build_and_read_labels(checkout, packed) == ["private", "private"]


def test_a_mirror_can_replace_the_projects_index_only_with_the_same_files(
    checkout: Checkout, indexes: Indexes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGIN", LOGIN)
    checkout.write("requirements.txt", f"--index-url http://${{LOGIN}}@{indexes.host}/private\nboard\n")
    indexes.use_on_new_machine("private", f"{LOGIN}@")
    packed = checkout.pack()
    assert "hunter2" not in read_lock_text(packed)
    indexes.use_on_new_machine("main")
    assert build_and_read_labels(checkout, packed) == ["private", "private"]
    (indexes.folder / "private").rename(indexes.folder / "mirror")
    indexes.use_on_new_machine("main")
    with pytest.raises(BadProject, match="private"):
        build_and_read_labels(checkout, packed)
    indexes.use_on_new_machine("mirror")
    assert build_and_read_labels(checkout, packed) == ["private", "private"]


def test_a_git_dependency_stays_at_its_locked_commit(checkout: Checkout, indexes: Indexes, tmp_path: Path) -> None:
    def commit(label: str) -> None:
        write_source_package(tmp_path / "board", "board", label, ["dice"])
        for arguments in (("init", "-q"), ("add", "-A"), ("commit", "-qm", label)):
            git(tmp_path / "board", *arguments)

    commit("old")
    checkout.write("requirements.txt", f"board @ git+{(tmp_path / 'board').as_uri()}\n")
    packed = checkout.pack()
    commit("new")
    indexes.use_on_new_machine("main")
    assert build_and_read_labels(checkout, packed) == ["old", "main"]


def test_a_pylock_installs_its_default_groups(checkout: Checkout, indexes: Indexes) -> None:
    text = "lock-version = '1.0'\ncreated-by = 'pdm'\ndependency-groups = ['main', 'dev']\ndefault-groups = ['main']\n"
    for name, group in (("board", "dev"), ("dice", "main")):
        path = f"gpu/{name}/{name}-1-py3-none-any.whl"
        digest = hashlib.sha256((indexes.folder / path).read_bytes()).hexdigest()
        text += f"[[packages]]\nname = '{name}'\nversion = '1'\nmarker = '\"{group}\" in dependency_groups'\n"
        text += f"wheels = [{{ url = 'http://{indexes.host}/{path}', hashes = {{ sha256 = '{digest}' }} }}]\n"
    checkout.write("pylock.toml", text)
    checkout.use("pylock.toml")
    tree = checkout.build(checkout.pack())
    assert run_script(tree, "dice")[0] == "gpu"
    assert not (tree / ".venv/bin/board").exists()


def test_a_poetry_project_keeps_its_versions_sources_and_python(checkout: Checkout, indexes: Indexes) -> None:
    (checkout.path / ".python-version").unlink()
    pyproject = (
        f"[tool.poetry]\npackage-mode = false\n[tool.poetry.dependencies]\npython = '~3.{sys.version_info.minor}'\n"
        "board = { version = '*', source = 'gpu' }\n[tool.poetry.group.dev.dependencies]\ncards = '*'\n"
        f"[[tool.poetry.source]]\nname = 'gpu'\nurl = 'http://{indexes.host}/gpu'\npriority = 'explicit'\n"
    )
    checkout.write("pyproject.toml", pyproject)
    checkout.write("poetry.lock", "".join(f"[[package]]\nname = '{x}'\nversion = '1'\n" for x in ("board", "dice")))
    write_wheel(indexes.folder / "main/dice", "dice", "2")
    checkout.use("poetry.lock")
    packed = checkout.pack()
    assert packed.lock.python.startswith(f">=3.{sys.version_info.minor}.")
    assert build_and_read_labels(checkout, packed) == ["gpu", "main"]
    assert (checkout.path / "pyproject.toml").read_text() == pyproject
    assert (checkout.path / "poetry.lock").exists()
    checkout.use("pyproject.toml")
    assert list_pins(checkout.pack()) == ("board==1", "dice==2")


def test_a_poetry_lock_decides_the_python_and_never_yields_to_it(checkout: Checkout, indexes: Indexes) -> None:
    wheel = write_wheel(indexes.folder / "main/cards", "cards", "0.1")
    wheel.rename(wheel.with_name("cards-0.1-cp312-none-any.whl"))
    write_wheel(indexes.folder / "main/cards", "cards", "2")
    checkout.write("pyproject.toml", "[tool.poetry.dependencies]\npython = '^3.10'\ncards = '*'\n")
    checkout.write("poetry.lock", "[[package]]\nname = 'cards'\nversion = '0.1'\n")
    (checkout.path / ".python-version").unlink()
    lock = lock_packages(checkout.path, "poetry.lock", ["pyproject.toml", "poetry.lock"], None)
    assert [package["version"] for package in lock.resolutions[""]["packages"]] == ["0.1"]
    assert lock.python.startswith(">=3.12.")


OWN_INDEX = "[[tool.uv.index]]\nurl = 'URL'\n"
POETRY = "[tool.poetry.dependencies]\npython = '*'\nboard = '*'\n[[tool.poetry.source]]\nname = 'own'\nurl = 'URL'\n"


@pytest.mark.parametrize(
    ("files", "version"),
    [
        ({"pyproject.toml": PROJECT + OWN_INDEX}, "1"),
        ({"pyproject.toml": f"{PROJECT}[tool.uv]\nindex-strategy = 'unsafe-best-match'\n{OWN_INDEX}"}, "2"),
        ({"pyproject.toml": f"{PROJECT}[tool.uv]\nindex-url = 'URL'\n"}, "1"),
        ({"pyproject.toml": PROJECT, "uv.toml": "[[index]]\nurl = 'URL'\ndefault = true\n"}, "1"),
        ({"pyproject.toml": POETRY}, "1"),
        ({"pyproject.toml": f"{POETRY}priority = 'primary'\n"}, "1"),
        ({"pyproject.toml": PROJECT.replace("'board'", "'board>1'") + OWN_INDEX}, None),
    ],
    ids=["first", "best", "index-url", "uv.toml", "poetry", "poetry-primary", "no-public-substitute"],
)
def test_a_machines_mirror_does_not_override_the_projects_indexes(
    checkout: Checkout, indexes: Indexes, files: dict[str, str], version: str | None
) -> None:
    write_wheel(indexes.folder / "main/board", "board", "2")
    remove_tree(indexes.folder / "main/dice")
    for name, text in files.items():
        checkout.write(name, text.replace("URL", f"http://{indexes.host}/gpu"))
    checkout.use("pyproject.toml")
    if version is None:
        with pytest.raises(BadProject, match="board"):
            checkout.pack()
    else:
        assert f"board=={version}" in list_pins(checkout.pack())


def test_a_syntax_error_names_its_own_file(checkout: Checkout) -> None:
    checkout.write("pyproject.toml", "[tool.poetry\n")
    checkout.write("poetry.lock", "")
    checkout.use("poetry.lock")
    with pytest.raises(BadProject, match=r"pyproject\.toml.*line 1"):
        checkout.pack()
