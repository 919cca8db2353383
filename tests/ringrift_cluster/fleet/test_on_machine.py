"""Tests of how the remote installer changes a node's directory."""

from __future__ import annotations

import fcntl
import json
import shutil
import subprocess
import tomllib
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringrift_cluster.fleet import node_service, on_machine, wheel
from ringrift_cluster.fleet.libraries import VirtualEnvironment
from ringrift_cluster.fleet.on_machine import NodeInstallation, NodeService, ServiceFailed
from ringrift_cluster.fleet.wheel import Wheel, WheelUnavailable
from tests.support.libraries import lend_libraries
from tests.support.messages import mentions, raises_with
from tests.support.wheels import write_wheel

wheel_of = cache(wheel.build_wheel_from_running_code)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NodeInstallation:
    """Return an installation that uses the libraries of the test environment."""
    monkeypatch.setattr(NodeService, "_detect_service_manager", staticmethod(lambda: "process"))
    lend_libraries(tmp_path / "n")
    return NodeInstallation(str(tmp_path), "n")


def prepare(node: NodeInstallation, made: Wheel, settings: Any = None, **files: bytes) -> bool:
    given = {made.filename: made.data, **files}
    return bool(node.install_release(given, made.filename, made.release, settings=settings)["changed"])


@pytest.mark.system
def test_releases_are_kept_side_by_side_and_a_link_selects_the_next(node: NodeInstallation) -> None:
    first, second = wheel_of("1.0"), wheel_of("2.0")
    for settings in (None, {}):
        with pytest.raises(ServiceFailed, match="fleet install n"):
            prepare(node, first, settings)
    assert prepare(node, first, {"port": 1})
    assert prepare(node, first, {"port": 1}), "the node has not been started with them"
    node.unapplied.unlink()
    assert not prepare(node, first, {"port": 1}), "nothing is different the second time"
    assert prepare(node, first, {"port": 2}, join_token_file=b"secret")
    text = (node.folder / "node.toml").read_text()
    assert "port = 2\n" in text
    assert f'join_token_file = "{node.folder}/join_token_file"' in text
    assert (node.folder / "join_token_file").stat().st_mode & 0o077 == 0
    assert prepare(node, first, {}, program_env_file=b"KEY=secret")
    assert {*text.splitlines()} < {*(node.folder / "node.toml").read_text().splitlines()}, "other settings stay"

    prepare(node, second)
    for made, before in ((first, ""), (second, first.release), (first, second.release)):
        assert node.switch_release({}, made.release, restart=False)["before"] == before
        said = subprocess.run(
            [node.current / "bin" / "python", "-m", "ringrift_cluster", "--version"],
            capture_output=True,
            cwd=node.folder,
        )
        assert made.version in said.stdout.decode()
    with raises_with(ServiceFailed, "3.0-0"):
        node.switch_release({}, "3.0-0", restart=False)


@pytest.mark.system
def test_one_request_waits_for_a_node_to_become_ready_and_for_no_dead_one(
    node: NodeInstallation, monkeypatch: pytest.MonkeyPatch
) -> None:
    prepare(node, wheel_of("1.0"), {"port": 1})
    monkeypatch.setattr(on_machine, "POLL_INTERVAL_S", 0.0)
    looks = 0

    def answers(ready_after: int, pids: tuple[int, ...]) -> dict[str, Any]:
        nonlocal looks
        looks = 0

        def ask(probe: str) -> dict[str, Any]:
            nonlocal looks
            looks += 1
            return {"ready": looks > ready_after, "reason": "it reads its log"}

        monkeypatch.setattr(node, "_query_local_node", ask)
        monkeypatch.setattr(node.service, "get_node_pid", lambda: pids[min(looks, len(pids)) - 1])
        return node.poll_readiness({}, within_s=60.0)

    assert answers(ready_after=5, pids=(7,))["ready"]
    assert not answers(ready_after=5, pids=(7, 7, 0))["ready"], "it has ended"
    assert looks == 3
    assert answers(ready_after=5, pids=(7, 8))["pid"] == 8, "it was started again, which is to be counted"
    assert looks == 2
    assert not answers(ready_after=5, pids=(0,))["ready"]
    assert looks == 1


@pytest.mark.system
def test_an_installation_waits_for_the_one_that_is_under_way(
    node: NodeInstallation, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.folder.mkdir(parents=True, exist_ok=True)
    told = []
    with (node.folder / "lock").open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)

        def say(sentence: str) -> None:
            if not told:
                told.append(sentence)
                fcntl.flock(held, fcntl.LOCK_UN)  # The other installation finishes.

        monkeypatch.setattr(node_service, "report_progress", say)
        assert prepare(node, wheel_of("1.0"), {"port": 1})
    assert mentions(told[0], node.folder)


@pytest.mark.system
def test_a_damaged_release_is_reported_and_replaced_but_an_edited_release_is_kept(node: NodeInstallation) -> None:
    made = wheel_of("1.0")
    prepare(node, made, {"port": 1})
    node.switch_release({}, made.release, restart=False)
    node.unapplied.unlink()
    (module,) = node.current.glob("lib/*/site-packages/ringrift_cluster/fleet/on_machine.py")
    source = module.read_bytes()
    module.write_text("# edited")
    assert not prepare(node, made)
    assert module.read_text() == "# edited"
    for path in (module, *node.current.glob("lib/*/*/*/RECORD"), node.current / "pyvenv.cfg"):
        content = path.read_bytes()
        path.write_bytes(b"")
        assert node.collect_machine_info({})["next_release"] == ""
        path.write_bytes(content)
    module.write_bytes(source[:4096])
    assert "fleet install n" in node.read_recent_log({})["lines"][-1]
    assert prepare(node, made)
    assert module.read_bytes() == source
    assert node.collect_machine_info({})["next_release"] == made.release


@pytest.mark.system
def test_a_disk_without_room_is_named_before_anything_is_installed(
    node: NodeInstallation, monkeypatch: pytest.MonkeyPatch
) -> None:
    (node.folder / "env" / "installed.json").unlink()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=3_000_000))
    with raises_with(ServiceFailed, "3 300"):
        prepare(node, wheel_of("1.0"), {"port": 1})


@pytest.mark.parametrize(
    ("setting", "visible"),
    [(None, None), ("all", None), ("None", ""), ([], ""), ([0, 2], "0,2"), ("1, GPU-a", "1,GPU-a")],
)
def test_torch_is_chosen_for_the_gpus_that_the_node_offers(tmp_path: Path, setting: Any, visible: str | None) -> None:
    node = NodeInstallation(str(tmp_path), "n")
    node.folder.mkdir()
    node._write_settings({}, {"gpus": setting})
    assert node._get_cuda_visible_devices() == visible


def test_an_environment_with_an_old_python_is_left_to_the_releases_that_accept_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = NodeInstallation(str(tmp_path), "n")
    installations = []

    def record_installation(environment: VirtualEnvironment, wheel_path: Path, extras: str) -> None:
        installations.append((environment._path.name, extras))
        environment._path.mkdir(exist_ok=True)
        (environment._path / "installed.json").write_text(json.dumps({"extras": extras}))

    def install(python: str, extras: str = "") -> tuple[str, str]:
        data = write_wheel(tmp_path, "release", "1", python=python).read_bytes()
        node._install_wheel_dependencies(node._choose_environment(data), data, "release.whl", extras)
        return installations[-1]

    monkeypatch.setattr(VirtualEnvironment, "install", record_installation)
    node.folder.mkdir()
    node._write_settings({}, {})
    assert install(">=3.14", "s3") == ("env", "s3")
    (site := node.folder / "env/lib/python3.14").mkdir(parents=True)
    assert install(">=3.14") == ("env", "s3")

    site.rename(site.with_name("python3.11"))
    assert install(">=3.14") == ("env-3.14", "s3")
    assert install(">=3.14", "openspiel") == ("env-3.14", "openspiel")
    assert install(">=3.11") == ("env", "s3")

    shutil.rmtree(node.folder / "env")
    assert install(">=3.14") == install(">=3.11") == ("env-3.14", "openspiel")


def test_old_releases_go_but_not_the_one_that_runs(tmp_path: Path) -> None:
    node = NodeInstallation(str(tmp_path), "n")
    releases = node.folder / "releases"
    for number in range(6):
        (releases / str(number)).mkdir(parents=True)
    node.current.symlink_to("releases/0")
    node._delete_old_releases("5")
    left = {path.name for path in releases.iterdir()}
    assert {"0", "5"} <= left
    assert len(left) <= on_machine.RETAINED_RELEASES + 2


def test_settings_are_toml_whatever_they_hold(tmp_path: Path) -> None:
    node = NodeInstallation(str(tmp_path), "n")
    given = {"labels": ['a"b', "\x7f\x01", "ü \U0001f600", "\\"], "port": 1, "starts_per_s": 0.5, "insecure": True}
    node.folder.mkdir(exist_ok=True)
    assert node._write_settings({}, {**given, "node_id": "n"})
    assert node._read_settings() == {**given, "node_id": "n", "data_dir": str(node.folder / "data")}
    assert node._write_settings({}, {"port": None})
    assert "port" not in node._read_settings()
    for value, invalid_part in (({"a": 1}, '{"a": 1}'), ([None], "null")):
        with raises_with(ValueError, invalid_part):
            node._write_settings({}, {"labels": value})
    assert node._read_settings()["labels"] == given["labels"]


def test_json_settings_from_an_earlier_release_are_repaired(tmp_path: Path) -> None:
    node = NodeInstallation(str(tmp_path), "n")
    node.folder.mkdir()
    path = node.folder / "node.toml"
    path.write_text('labels = null\nport = 3\nnode_id = "\\ud83d\\ude00"\n')
    assert node._write_settings({}, {})
    assert tomllib.loads(path.read_text())["node_id"] == "\U0001f600"
    path.write_text("port = = 3\n")
    with raises_with(ServiceFailed, path):
        node._write_settings({}, {})


@pytest.mark.parametrize(
    ("root", "name"), [("a:b", "n"), ("$HOME/a", "n"), ("a\nb", "n"), ("a", "10.0.0.1:8770"), ("~nobody-here", "n")]
)
def test_a_folder_that_python_cannot_use_is_refused(tmp_path: Path, root: str, name: str) -> None:
    with pytest.raises(ServiceFailed):
        NodeInstallation(root if root[0] == "~" else str(tmp_path / root), name)


def test_a_release_that_fleet_cannot_start_is_refused(tmp_path: Path) -> None:
    paths = [tmp_path / f"ringrift_cluster-{version}-py3-none-any.whl" for version in ("0.4.0", "0.5.0", "0.10.0")]
    for path in paths:
        path.touch()
    with raises_with(WheelUnavailable, "0.4.0"):
        wheel.find_or_build_wheel(str(paths[0]))
    assert [wheel.find_or_build_wheel(str(path)).version for path in paths[1:]] == ["0.5.0", "0.10.0"]


@pytest.mark.system
def test_a_wheel_is_found_by_its_name_or_refused(tmp_path: Path) -> None:
    made = wheel_of("1.0")
    path = tmp_path / made.filename
    path.write_bytes(made.data)
    assert wheel.find_or_build_wheel(str(path)) == made == wheel.build_wheel_from_running_code("1.0")
    for what in ("other.whl", str(tmp_path / "gone" / made.filename)):
        with raises_with(WheelUnavailable, what):
            wheel.find_or_build_wheel(what)
    with pytest.raises(WheelUnavailable, match="nonsense"):
        wheel.build_wheel_from_commit("nonsense", tmp_path)
