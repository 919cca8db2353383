"""A project chooses its Python, or else gets the newest one for which its packages have wheels."""

from __future__ import annotations

import ast
import os
import sys
from pathlib import Path

import pytest

from executors.machine import conda_python
from executors.packages import interpreters, uv_runner
from executors.packages.environment_store import EnvironmentStore
from executors.packages.lock_file import Resolution
from executors.packages.uv_runner import PackageError
from executors.process.program_start import TORCH_PLUGIN_DIR
from executors.storage.file_copies import remove_tree
from ringrift_cluster.cli.commands.rerun.running import POST_MORTEM_HOOK
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.package_python import MINOR_VERSIONS, choose_version, list_allowed_versions
from tests.executors.packages.trees import install_tree
from tests.ringrift_cluster.projects.test_package_resolution import Checkout
from tests.support.wheels import configure_air_gapped_machine, write_wheel


@pytest.mark.parametrize(
    ("text", "specifier", "expected"),
    [
        ("3.12.4\r\n", "", ["3.12.0"]),
        ("\ufeff# Ours\ncpython@3.11\n3.12\n", ">=3.9", ["3.11.0"]),
        ("my-env-3.11\n", ">=3.14", ["3.15.0", "3.14.0"]),
        ("", ">=3.11.4,<3.13", ["3.12.0", "3.11.4"]),
        ("3.8\n", "", []),
        ("3.12\n", ">=3.13", []),
    ],
)
def test_a_project_limits_the_versions(text: str, specifier: str, expected: list[str], tmp_path: Path) -> None:
    (file := tmp_path / ".python-version").write_text(text)
    if expected:
        assert list_allowed_versions([file], [specifier]) == expected
    else:
        with pytest.raises(BadProject, match=text.strip()):
            list_allowed_versions([file], [specifier])


@pytest.mark.parametrize(
    ("tags", "expected"),
    [
        (["py3-none-any"], "3.14.0"),
        (["cp39-abi3-manylinux_2_28_x86_64"], "3.14.0"),
        (["cp312-cp312-linux_x86_64", "cp313-cp313-win_amd64", "cp314-cp314t-linux_x86_64"], "3.12.0"),
        ([], "3.14.0"),
    ],
)
def test_the_newest_version_with_the_most_wheels_is_chosen(tags: list[str], expected: str) -> None:
    def resolve(version: str) -> Resolution:
        if version == "3.15.0":
            raise PackageError("no solution")
        wheels = [{"url": f"https://example.org/dice-1%2Bx-{tag}.whl"} for tag in tags]
        return {"packages": [{"name": "board", "sdist": {}}, {"name": "dice", "sdist": {}, "wheels": wheels}]}

    assert choose_version(list_allowed_versions([], []), resolve)[0] == expected


@pytest.mark.system
def test_the_python_follows_the_wheels_and_the_files_beside_the_requirements(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    checkout = Checkout(tmp_path, configure_air_gapped_machine(tmp_path, monkeypatch))
    for tag in ("cp311", "cp312", "cp313"):
        write_wheel(checkout.wheels, "dice", "1").rename(checkout.wheels / f"dice-1-{tag}-{tag}-linux_x86_64.whl")
    checkout.write("requirements.txt", "dice\n")
    lock = checkout.pack().lock
    assert lock.python == ">=3.13.0,<3.14"
    checkout.write("pyproject.toml", "[project]\nname = 'toy'\nversion = '1'\nrequires-python = '<3.13'")
    lock = checkout.pack(lock).lock
    assert lock.python == ">=3.12.0,<3.13"
    checkout.write(".python-version", "3.11.9\n")
    lock = checkout.pack(lock).lock
    assert lock.python == ">=3.11.0,<3.12"
    (checkout.path / ".python-version").unlink()
    assert checkout.pack(lock).lock.python == lock.python, "an edit keeps a Python that is still allowed"
    checkout.write(".python-version", "3.10\n")
    with pytest.raises(BadProject, match="cp310"):
        checkout.pack(lock)


@pytest.mark.system
def test_a_machine_installs_a_missing_python_once_or_names_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wheels, store = configure_air_gapped_machine(tmp_path, monkeypatch), EnvironmentStore(tmp_path / "store")
    program = "import os, sys; os.mkdir(p := sys.argv[2] + '/bin'); os.symlink(sys._base_executable, p + '/python3')"
    monkeypatch.setattr(interpreters, "INSTALL_PROGRAM", program)
    monkeypatch.setenv("PATH", os.defpath)
    pythons = store.root / "pythons"
    with uv_runner.use_cache(store.root / "cache", tmp_path, os.environ, ()) as runner:
        with pytest.raises(PackageError, match=r"3\.99"):
            interpreters.create_environment(runner, tmp_path / "first", ">=3.99", pythons)
        installer = write_wheel(wheels, *conda_python.INSTALLER.split("=="))
        interpreters.create_environment(runner, tmp_path / "first", ">=3.99", pythons)
        installer.unlink()
        interpreters.create_environment(runner, tmp_path / "second", ">=3.99", pythons)
    assert interpreters.read_python_version(tmp_path / "second").startswith(f"3.{sys.version_info.minor}.")
    trees = [install_tree(store, "kept"), install_tree(store, "deleted", "--pre")]
    for is_kept in (True, False):
        remove_tree(trees.pop())
        assert store.delete_unused_environments(4e9) == 1
        assert pythons.exists() == is_kept


def test_the_code_that_jobs_load_has_the_syntax_of_the_oldest_python() -> None:
    for text in (POST_MORTEM_HOOK, *(path.read_text() for path in Path(TORCH_PLUGIN_DIR).glob("*.py"))):
        assert ast.parse(text, feature_version=(3, min(MINOR_VERSIONS))).body
