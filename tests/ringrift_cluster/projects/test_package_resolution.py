"""`[build] packages` is resolved once, from any of the files that users keep, into a lock that suits every node."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from executors.packages.installation import select_packages
from executors.packages.lock_file import PackageLock, read_lock
from executors.packages.requirements_file import read_requirements_file
from executors.packages.uv_runner import PackageError
from executors.storage.file_copies import remove_tree
from ringrift_cluster.projects import code_versions, manifest
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.package_resolution import open_local_store, read_packed_lock
from tests.executors.packages.trees import run_script
from tests.support.checkouts import FILE, git, write
from tests.support.wheels import configure_air_gapped_machine, write_source_package, write_wheel

system = pytest.mark.system


class Checkout:
    def __init__(self, folder: Path, wheels: Path) -> None:
        self.path, self.wheels, self._count = folder / "my toy", wheels, 0
        self.use("requirements.txt")

    def use(self, packages: str, other_keys: str = "") -> None:
        self.write(manifest.FILE, f"{FILE}\n[build]\npackages = {packages!r}\n{other_keys}")

    def write(self, name: str, text: str) -> None:
        write(self.path, name, text=text)

    def pack(self, previous_lock: PackageLock | None = None) -> PackedCodeVersion:
        self._count += 1
        place = self.path.with_name(f"version-{self._count}")
        place.mkdir()
        return code_versions.pack_project(manifest.load_project(self.path, ""), place, previous_lock=previous_lock)

    def build(self, packed: PackedCodeVersion) -> Path:
        """Build a version while the checkout is out of reach, as it is for a node."""
        hidden = self.path.rename(self.path.with_name("hidden"))
        try:
            code_versions.unpack_and_build(packed.file, packed.version, packed.file.with_name("tree"))
        finally:
            hidden.rename(self.path)
        return packed.file.with_name("tree")


def list_pins(packed: PackedCodeVersion) -> tuple[str, ...]:
    return tuple(
        f"{package['name']}=={package.get('version')}" + (f" ; {package['marker']}" if "marker" in package else "")
        for package in packed.lock.resolutions[""]["packages"]
    )


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Checkout:
    wheels = configure_air_gapped_machine(tmp_path, monkeypatch)
    write_wheel(wheels, "board", "1", ["dice"])
    write_wheel(wheels, "dice", "1")
    return Checkout(tmp_path, wheels)


@system
def test_a_new_release_changes_no_version_until_the_file_asks_for_it(checkout: Checkout) -> None:
    checkout.write("requirements.txt", "board\n")
    first = checkout.pack()
    assert read_packed_lock(first.file) == first.lock
    assert list_pins(first) == ("board==1", "dice==1")
    for name in ("board", "dice", "cards"):
        write_wheel(checkout.wheels, name, "2", ["dice"] if name == "board" else [])
    assert run_script(checkout.build(first), "dice")[0] == "1"
    assert checkout.pack(first.lock).version.digest == first.version.digest
    assert checkout.pack().version.digest != first.version.digest, "the digest covers the packages"
    checkout.write("requirements.txt", "board\ncards\n")
    assert list_pins(checkout.pack(first.lock)) == ("board==1", "cards==2", "dice==1")
    checkout.write("requirements.txt", "board>=2\n")
    assert list_pins(checkout.pack(first.lock)) == ("board==2", "dice==1")
    checkout.write("requirements.txt", "board\n")
    checkout.write("README.md", "An edit needs no index.")
    remove_tree(checkout.wheels)
    assert checkout.pack(first.lock).lock == first.lock


@system
@pytest.mark.parametrize("line", ["--find-links ../wheels\ncards", "./wheels/cards-1-py3-none-any.whl"])
def test_included_files_and_local_wheels_count_by_their_content(checkout: Checkout, line: str) -> None:
    checkout.write("requirements.txt", "-r more/base.txt\n")
    checkout.write("more/base.txt", f"-c pins.txt\n{line}\ndice\n")
    checkout.write("more/pins.txt", "dice==1\n")
    write_wheel(checkout.wheels, "dice", "2")
    write_wheel(checkout.path / "wheels", "cards", "1", label="old")
    first = checkout.pack()
    assert run_script(checkout.build(first), "cards")[0] == "old"
    write_wheel(checkout.path / "wheels", "cards", "1", label="new")
    second = checkout.pack(first.lock)
    assert run_script(checkout.build(second), "cards")[0] == "new"
    checkout.write("more/pins.txt", "dice==2\n")
    assert "dice==2" in list_pins(checkout.pack(second.lock))


@system
@pytest.mark.parametrize("line", ["-e ./lib", "lib/", "cards @ ./lib"])
def test_a_local_directory_is_code_whose_requirements_are_packages(checkout: Checkout, line: str) -> None:
    checkout.write("requirements.txt", f"{line}\n")
    write_source_package(checkout.path / "lib", "cards", "old", ["dice"])
    first = checkout.pack()
    write_source_package(checkout.path / "lib", "cards", "new", ["dice"])
    checkout.write("requirements.txt", f"{line}\n# A comment needs no new environment.\n")
    old, new = checkout.build(first), checkout.build(checkout.pack(first.lock))
    assert [run_script(tree, "cards")[0] for tree in (old, new)] == ["old", "new"]
    assert run_script(old, "dice") == run_script(new, "dice")
    write_source_package(checkout.path / "lib", "cards", "new", ["board"])
    assert "board==1" in list_pins(checkout.pack(first.lock))


LOCK_OF_RELEASE_0_9_0 = """\
# source: requirements.txt
# inputs: f9f671c372355e0766b77d19135c113f11bb4bf0135e3dfe5f5a3a8b6b6508b9
# python:\x20
# own: cards
--find-links ./links
-e ./my lib
board==1
dice==1
./wheels/pawn-1-py3-none-any.whl
rook==1
"""


@system
def test_a_lock_of_release_0_9_0_builds_and_gives_its_versions_to_the_next(checkout: Checkout) -> None:
    write_source_package(checkout.path / "my lib", "cards", "own", ["board"])
    write_wheel(checkout.path / "wheels", "pawn", "1")
    write_wheel(checkout.path / "links", "rook", "1")
    write_wheel(checkout.wheels, "dice", "2")
    checkout.write("requirements.txt", "-f links\n-e ./my lib\n./wheels/pawn-1-py3-none-any.whl\nrook\n")
    checkout.write("ringrift.lock", LOCK_OF_RELEASE_0_9_0)
    new_tree = checkout.build(checkout.pack(read_lock(checkout.path)))
    assert not (new_tree / "ringrift.lock").exists(), "a node of 0.9.0 must fail instead of installing an old lock"
    open_local_store().install_locked_packages(checkout.path, os.environ)
    for tree in (checkout.path, new_tree):
        assert [run_script(tree, name)[0] for name in ("cards", "dice", "pawn", "rook")] == ["own", "1", "1", "1"]


@system
def test_a_package_of_the_index_never_replaces_the_projects_own(checkout: Checkout) -> None:
    checkout.write("requirements.txt", "board\n./fork\n")
    write_source_package(checkout.path / "fork", "dice", "fork")
    tree = checkout.build(checkout.pack())
    assert run_script(tree, "dice")[0] == "fork"
    assert not list(tree.glob(".venv/base/lib/*/site-packages/dice*"))
    assert not list(open_local_store().root.glob("source-cache/**/dice*")), "each version would leave a build"


@system
def test_requirements_that_a_build_backend_reads_are_resolved_for_each_version(checkout: Checkout) -> None:
    write_source_package(checkout.path, "toy", "mine")
    backend = (checkout.path / "backend.py").read_text()
    checkout.write("backend.py", backend.replace('project.get("dependencies", ())', 'open("needs").read().split()'))
    pyproject = (checkout.path / "pyproject.toml").read_text()
    checkout.write("pyproject.toml", pyproject.replace("dependencies = []", "dynamic = ['dependencies']"))
    checkout.write("needs", "dice")
    checkout.use("pyproject.toml")
    first = checkout.pack()
    assert checkout.pack(first.lock).lock == first.lock
    checkout.write("needs", "board")
    assert "board==1" in list_pins(checkout.pack(first.lock))


@system
@pytest.mark.parametrize(("python", "version"), [(">=3.8", "2"), ("~=3.9", "2"), ("==3.10.*", "1")])
def test_old_pythons_that_no_node_has_hold_no_package_back(checkout: Checkout, python: str, version: str) -> None:
    write_wheel(checkout.wheels, "dice", "2", python=">=3.11")
    checkout.write(
        "pyproject.toml", f"[project]\nname='toy'\nversion='1'\ndependencies=['dice']\nrequires-python={python!r}"
    )
    checkout.use("pyproject.toml")
    assert list_pins(checkout.pack()) == (f"dice=={version}",)


@system
def test_a_requirements_file_can_allow_prereleases(checkout: Checkout) -> None:
    write_wheel(checkout.wheels, "dice", "2rc1")
    checkout.write("requirements.txt", "--pre\ndice\n")
    assert run_script(checkout.build(checkout.pack()), "dice")[0] == "2rc1"


@system
@pytest.mark.parametrize("source", ["uv.lock", "poetry.lock"])
@pytest.mark.parametrize("dependency", ["board", "Dice>=2"])
def test_a_lock_file_that_lacks_a_dependency_is_refused(checkout: Checkout, source: str, dependency: str) -> None:
    write_source_package(checkout.path, "toy", "mine", [dependency])
    checkout.write(source, "[[package]]\nname = 'dice'\nversion = '1'")
    checkout.use(source)
    with pytest.raises(BadProject, match=dependency):
        checkout.pack()


@system
@pytest.mark.parametrize("folder", [".", "python"])
@pytest.mark.parametrize("source", ["pyproject.toml", "uv.lock", "pylock.toml"])
def test_a_project_file_or_lock_file_installs_the_project_too(checkout: Checkout, source: str, folder: str) -> None:
    write_source_package(checkout.path / folder, "toy", "mine", ["board"])
    command = [uv.find_uv_bin(), "export", "-qo", "pylock.toml", "--no-index", "--find-links", checkout.wheels]
    subprocess.run([*command, "--python", sys.executable], cwd=checkout.path / folder, check=True)
    write_wheel(checkout.wheels, "dice", "2")
    checkout.use(f"{folder}/{source}")
    tree = checkout.build(checkout.pack())
    assert run_script(tree, "toy") == ("mine", tree / folder / "src/toy/__init__.py")
    assert run_script(tree, "dice")[0] == ("2" if source == "pyproject.toml" else "1")


@pytest.mark.long("test-slow")
def test_a_lock_file_of_poetry_gives_its_main_group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "poetry"], check=True)
    subprocess.run([tmp_path / "poetry/bin/pip", "install", "--quiet", "poetry>=2,<3"], check=True)
    checkout = Checkout(tmp_path, tmp_path)
    write_source_package(checkout.path, "toy", "mine", ["tqdm==4.66.1"])
    with (checkout.path / "pyproject.toml").open("a") as file:
        file.write('[tool.poetry.group.dev.dependencies]\nsix = "*"\n')
    subprocess.run([tmp_path / "poetry/bin/poetry", "lock"], cwd=checkout.path, check=True)
    checkout.use("poetry.lock")
    packed = checkout.pack()
    assert {line.partition("==")[0] for line in list_pins(packed)} == {"toy", "tqdm", "colorama"}
    assert run_script(checkout.build(packed), "toy")[0] == "mine"


@system
@pytest.mark.parametrize("text", ["torch\n", "torch==2.9+cu130\ncuda-toolkit==13\n"])
def test_a_node_replaces_only_the_locked_build_of_torch(checkout: Checkout, text: str) -> None:
    write_wheel(checkout.wheels, "torch", "2.9+cu130", ["cuda-toolkit==13", "nvidia-nccl", "dice"])
    write_wheel(checkout.wheels, "booster", "1", ["nvidia-nccl"])
    for name in ("cuda-toolkit", "nvidia-nccl", "nvidia-ml-py"):
        write_wheel(checkout.wheels, name, "13")
    checkout.write("requirements.txt", f"{text}booster\nnvidia-ml-py\n")
    packed = checkout.pack()
    write_wheel(checkout.wheels, "torch", "2.9+cpu", ["dice"])
    tree = checkout.build(packed)
    assert run_script(tree, "torch")[0] == "2.9+cpu"
    names = {path.name.partition("-")[0] for path in tree.glob(".venv/base/lib/*/site-packages/*.dist-info")}
    assert names == {"booster", "dice", "nvidia_ml_py", "nvidia_nccl", "torch"}


@system
def test_the_lock_has_the_packages_of_other_platforms_if_it_can(checkout: Checkout) -> None:
    write_wheel(checkout.wheels, "cards", "1", ["colors ; sys_platform == 'win32'"])
    checkout.write("requirements.txt", "cards\ndice ; sys_platform == 'aix'\n")
    packed = checkout.pack()
    assert list_pins(packed) == ("cards==1",)
    with pytest.raises(PackageError, match=sys.platform):
        select_packages({"environments": [f"sys_platform != '{sys.platform}'"]}, "3.14.0")
    assert packed.lock.resolutions[""]["environments"]
    assert run_script(checkout.build(packed), "cards")[0] == "1"
    write_wheel(checkout.wheels, "colors", "1")
    assert "colors==1 ; sys_platform == 'win32'" in list_pins(checkout.pack())


@system
def test_a_node_verifies_the_hashes_of_the_file(checkout: Checkout) -> None:
    digest = hashlib.sha256((checkout.wheels / "dice-1-py3-none-any.whl").read_bytes()).hexdigest()
    checkout.write("requirements.txt", f"Dice==1 \\\n    --hash=sha256:{digest}\n")
    packed = checkout.pack()
    write_wheel(checkout.wheels, "dice", "1", label="replaced")
    remove_tree(open_local_store().root)
    with pytest.raises(BadProject, match=digest):
        checkout.build(packed)
    with pytest.raises(BadProject, match="hash"):
        checkout.pack()


@pytest.mark.parametrize("source", ["numpy", ".", "uv.lock"])
def test_a_name_that_is_no_file_is_refused(checkout: Checkout, source: str) -> None:
    checkout.use(source)
    with pytest.raises(BadProject, match=r"requirements\.txt"):
        checkout.pack()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_reads_alike_however_it_was_saved(encoding: str, tmp_path: Path) -> None:
    text = "# Packages\r\n-i=https://example.org/simple  # ours\r\n\r\n-r requirements.txt\r\nboard \\\r\n  ==1\r\n"
    (tmp_path / "requirements.txt").write_bytes(text.encode(encoding))
    file = read_requirements_file(tmp_path / "requirements.txt")
    assert (file.options, file.lines[-1]) == (["--index-url https://example.org/simple"], "board ==1")


@pytest.mark.parametrize(
    ("source", "text", "named"),
    [
        ("requirements.txt", "-r missing.txt", "missing.txt"),
        ("requirements.txt", "-r ../outside.txt", "outside.txt"),
        ("requirements.txt", "-r untracked.txt", "untracked.txt"),
        pytest.param("pyproject.toml", "[tool.ruff]", "project", marks=system),
        pytest.param("requirements.txt", "-e ../lib", "../lib", marks=system),
        pytest.param("requirements.txt", "cards", "cards", marks=system),
        pytest.param("requirements.txt", "board=1", "board=1", marks=system),
        pytest.param("pylock.toml", "lock-version = '1.0'", "packages", marks=system),
        pytest.param("poetry.lock", "[[package]]\nname = 'dice'", "pyproject.toml", marks=system),
    ],
)
def test_a_file_that_no_node_could_install_is_refused(checkout: Checkout, source: str, text: str, named: str) -> None:
    checkout.use(source)
    checkout.write(source, text)
    git(checkout.path, "init", "-q")
    git(checkout.path, "add", "-A")
    checkout.write("untracked.txt", "dice")
    checkout.write("../outside.txt", "dice")
    write_source_package(checkout.path.with_name("lib"), "cards", "outside")
    with pytest.raises(BadProject, match=named):
        checkout.pack()


@pytest.mark.parametrize(
    ("packages", "other_keys"),
    [
        ("/srv/requirements.txt", ""),
        ("../requirements.txt", ""),
        ("environment.yml", ""),
        ("Pipfile.lock", ""),
        ("setup.py", ""),
        ("pixi.toml", ""),
        ("requirements.txt", "python = 'env/bin/python'"),
        ("requirements.txt", "run = 'python3 -m venv .venv'"),
        ("uv.lock", "run = 'uv sync'"),
        ("poetry.lock", "run = 'poetry install'"),
    ],
)
def test_a_table_that_cannot_work_is_refused(checkout: Checkout, packages: str, other_keys: str) -> None:
    checkout.use(packages, other_keys)
    with pytest.raises(BadProject, match="packages"):
        manifest.load_project(checkout.path, "")
