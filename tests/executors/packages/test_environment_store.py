"""A machine installs each lock once, shares the files of packages, and deletes only environments without a user."""

from __future__ import annotations

import fcntl
import functools
import http.server
import os
import random
import subprocess
import threading
from pathlib import Path

import pytest
import uv

from executors.packages import environment_store, uv_runner
from executors.packages.environment_store import EnvironmentStore
from executors.packages.uv_runner import PackageError
from executors.storage.file_copies import remove_tree
from tests.executors.packages.trees import install_tree, run_script
from tests.support.wheels import write_wheel

pytestmark = pytest.mark.system

NOW_AND_LATER_S = 4e9


@pytest.fixture
def store(tmp_path: Path, wheels: Path) -> EnvironmentStore:
    for name, version in (("board", "1"), ("board", "2"), ("dice", "1")):
        write_wheel(wheels, name, version)
    return EnvironmentStore(tmp_path / "data directory" / "environments")


@pytest.fixture(autouse=True)
def data_dir(tmp_path: Path) -> None:
    (tmp_path / "data directory").mkdir()


def list_cached_packages(store: EnvironmentStore) -> list[str]:
    return sorted(path.stem for path in store.root.glob("cache/archive-*/*/*.dist-info"))


def test_versions_share_an_environment_and_environments_share_files(store: EnvironmentStore, wheels: Path) -> None:
    _, file = run_script(install_tree(store, "first", "board==1"), "board")
    size_bytes = store.read_size_bytes()
    _, larger_file = run_script(install_tree(store, "larger", "board==1", "dice==1"), "board")
    assert larger_file != file
    assert larger_file.samefile(file)
    assert not file.stat().st_mode & 0o222
    assert store.read_size_bytes() > size_bytes > 0
    assert run_script(install_tree(store, "other", "board==2"), "board")[0] == "2"
    remove_tree(wheels)
    assert run_script(install_tree(store, "edited", "board==1"), "board") == ("1", file)


def test_a_changed_environment_is_installed_again(store: EnvironmentStore, wheels: Path) -> None:
    shared = (install_tree(store, "first", "board==1") / ".venv/base").resolve()
    options = ("--no-cache", "--no-index", "--find-links", wheels, "--python", shared / "bin/python")
    subprocess.run([uv.find_uv_bin(), "pip", "install", *options, "board==2"], check=True)
    assert run_script(install_tree(store, "second", "board==1"), "board")[0] == "1"


def test_an_environment_that_has_lost_data_is_installed_again(store: EnvironmentStore) -> None:
    tree = install_tree(store, "first", "board==1")
    assert not store.withdraw_base_if_damaged(tree / ".venv")
    assert not store.withdraw_base_if_damaged(tree)
    _, file = run_script(tree, "board")
    file.chmod(0o644)
    file.write_text("")
    assert store.withdraw_base_if_damaged(tree / ".venv")
    assert store.withdraw_base_if_damaged(tree / ".venv")
    assert run_script(install_tree(store, "second", "board==1"), "board")[0] == "1"


def test_the_bytecode_of_jobs_neither_hides_a_loss_nor_survives_a_restart(store: EnvironmentStore) -> None:
    tree = install_tree(store, "first", "board==1")
    _, file = run_script(tree, "board")
    subprocess.run([tree / ".venv/bin/python", "-E", "-c", "import board"], check=True)
    (bytecode,) = file.parent.glob("__pycache__/*")
    os.truncate(bytecode, 20)
    with pytest.raises(subprocess.CalledProcessError):
        run_script(tree, "board")
    # Release 0.9.0 compiled all modules during the installation, and counted them in the environment's size.
    (installed_bytecode := bytecode.with_name("other.pyc")).touch(0o444)
    store.delete_bytecode_of_jobs()
    assert installed_bytecode.exists()
    assert run_script(tree, "board")[0] == "1"
    assert not store.withdraw_base_if_damaged(tree / ".venv")
    bytecode.write_bytes(bytes(100_000))
    file.unlink()
    assert store.withdraw_base_if_damaged(tree / ".venv")


@pytest.mark.parametrize("module", [uv_runner, environment_store])
def test_an_interrupted_installation_is_never_used(
    module: object, store: EnvironmentStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose_unsynced_files(directory: Path, **_: object) -> None:
        for file in directory.glob("**/board/__init__.py"):
            file.unlink()
            file.touch()
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(module, "publish_directory", lose_unsynced_files)
        with pytest.raises(KeyboardInterrupt):
            install_tree(store, "first", "board==1")
    assert run_script(install_tree(store, "first", "board==1"), "board")[0] == "1"


def test_a_failed_installation_names_the_package_and_keeps_the_downloads(store: EnvironmentStore) -> None:
    _, file = run_script(install_tree(store, "first", "board==1"), "board")
    with pytest.raises(PackageError, match="cards"):
        install_tree(store, "failed", "board==1", "cards==1")
    assert run_script(install_tree(store, "second", "board==1", "dice==1"), "board")[1].samefile(file)


def test_only_an_unused_environment_and_its_own_downloads_are_deleted(store: EnvironmentStore) -> None:
    kept = install_tree(store, "kept", "board==1")
    twins = [install_tree(store, name, "board==1", "dice==1") for name in ("one", "two")]
    (store.root / "notes").mkdir()
    remove_tree(twins[0])
    assert store.delete_unused_environments(NOW_AND_LATER_S) == 0, "the other tree uses it"
    remove_tree(twins[1])
    assert store.delete_unused_environments(0) == 0, "it was used after the cutoff"
    with (store.root / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert store.delete_unused_environments(NOW_AND_LATER_S) == 0, "an installation is running"
    size_bytes = store.read_size_bytes()
    assert store.delete_unused_environments(NOW_AND_LATER_S) == 1
    assert store.read_size_bytes() < size_bytes
    assert list_cached_packages(store) == ["board-1"]
    assert run_script(kept, "board")[0] == "1"
    assert run_script(install_tree(store, "one", "board==1", "dice==1"), "dice")[0] == "1"
    remove_tree(kept)
    remove_tree(twins[0])
    assert store.delete_unused_environments(NOW_AND_LATER_S) == 2
    assert sorted(path.name for path in store.root.iterdir()) == ["lock", "notes", "size"]


def test_no_order_of_installations_and_deletions_harms_a_tree(store: EnvironmentStore) -> None:
    rng, versions_by_tree, deleted_count = random.Random(1), {}, 0
    for number in range(30):
        if len(versions_by_tree) < rng.randint(1, 4):
            version, other_lines = rng.choice("12"), rng.choice([(), ("dice==1",)])
            versions_by_tree[install_tree(store, f"tree-{number}", f"board=={version}", *other_lines)] = version
        else:
            del versions_by_tree[tree := rng.choice(sorted(versions_by_tree))]
            remove_tree(tree)
            deleted_count += store.delete_unused_environments(rng.choice([0, NOW_AND_LATER_S]))
        assert {tree: run_script(tree, "board")[0] for tree in versions_by_tree} == versions_by_tree
    assert deleted_count


def test_a_deletion_follows_no_link(store: EnvironmentStore, tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere/ready").touch()
    store.root.mkdir()
    (store.root / ("a" * 20)).symlink_to(tmp_path / "elsewhere")
    assert store.delete_unused_environments(NOW_AND_LATER_S) == 0
    assert (tmp_path / "elsewhere/ready").exists()


@pytest.mark.parametrize("setting", ["index-url", "extra-index-url"])
def test_pips_mirror_applies_but_not_its_other_settings(
    setting: str, store: EnvironmentStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_wheel(tmp_path / "served/simple/cards", "cards", "1")
    (tmp_path / "constraints.txt").write_text("cards==2\n")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path / "served")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        settings = {"index-url": f"{url}/empty", setting: f"{url}/simple", "find-links": tmp_path / "missing"}
        settings |= {"constraint": tmp_path / "constraints.txt", "target": tmp_path / "target"}
        (tmp_path / "pip.conf").write_text("[global]\n" + "".join(f"{k} = {v}\n" for k, v in settings.items()))
        monkeypatch.setenv("UV_CONSTRAINT", str(tmp_path / "constraints.txt"))
        monkeypatch.setenv("UV_SYSTEM_PYTHON", "1")
        try:
            assert run_script(install_tree(store, "mirrored", "cards==1"), "cards")[0] == "1"
            write_wheel(tmp_path / "served/own/board", "board", "3")
            assert run_script(install_tree(store, "own", f"--index-url {url}/own", "board==3"), "board")[0] == "3"
        finally:
            server.shutdown()
