"""`fleet create` on machines with their own networks: it checks before it switches, and reports whether jobs work."""

from __future__ import annotations

import json
import os
import re
import sys
import zipfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.docs.tutorials.reader import Reader
from tests.docs.tutorials.test_tutorials import WORKSTATION_ADDRESS, start_ssh_machines
from tests.support.selection import UNSUPPORTED
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-fleet-lifecycle"),
    pytest.mark.skipif(os.geteuid() != 0, reason=f"{UNSUPPORTED}network namespaces need root"),
]

NODE = f"{sys.executable} -m ringrift_cluster"
CREATE_ONE = f"{NODE} fleet create a=me@10.0.0.1 --set cpu_slots=1 --set disk_floor_gib=0"
CREATE_THREE = CREATE_ONE.replace(" --set", " b=me@10.0.0.2 c=me@10.0.0.3 --set", 1)


def write_wheel(folder: Path) -> Path:
    """Write a package `board-tools` with the module `boards`."""
    folder.mkdir()
    path, metadata_dir = folder / "board_tools-1.2-py3-none-any.whl", "board_tools-1.2.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr("boards.py", "")
        wheel.writestr(f"{metadata_dir}/METADATA", "Metadata-Version: 2.1\nName: board-tools\nVersion: 1.2\n")
        wheel.writestr(f"{metadata_dir}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{metadata_dir}/RECORD", "boards.py,,\n")
    return path


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    """A workstation that has `board-tools`, and machines that can install it."""
    with closing(Reader(tmp_path / "me")) as reader:
        wheel = write_wheel(tmp_path / "index")
        reader.variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheel.parent), "PWD": str(reader.home)}
        start_ssh_machines(reader, tmp_path)
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(tmp_path / "packages")
        reader.variables |= {"PYTHONPATH": str(tmp_path / "packages"), "RINGRIFT_DISK_FLOOR_GIB": "0"}
        reader.run(f"{NODE} init game")
        yield reader


def start_local_run(reader: Reader) -> None:
    reader.run(f"{NODE} serve --cpu-slots 0 > local.log 2>&1 &")
    wait_until(lambda: reader.try_run(f"{NODE} projects add game --no-try").returncode == 0, "the local node", 120)


def run_create(reader: Reader, command: str, code: int) -> tuple[str, str]:
    result = reader.try_run(command)
    print(f"$ {command}\n{result.stderr}{result.stdout}")
    assert result.returncode == code
    return result.stdout, result.stderr


def test_closed_ports_leave_the_local_run_alone(reader: Reader) -> None:
    def assert_refused(command: str, closed_address: str) -> None:
        _, errors = run_create(reader, command, 1)
        assert set(re.findall(r"[\d.]+:877\d", errors)) >= {closed_address}
        assert json.loads(reader.run(f"{NODE} status --json"))["ready"]
        assert not (reader.home / ".config/ringrift/api").exists()
        assert not list(reader.home.parent.glob("*/.ringrift-node/*/node.toml"))

    start_local_run(reader)
    # The firewall drops the packets.
    reader.run(f"ip -netns a rule add to {WORKSTATION_ADDRESS} sport 8770-8771 blackhole")
    assert_refused(f"{CREATE_ONE} --carry-over", "10.0.0.1:8770")
    assert_refused(f"{CREATE_ONE} --no-carry-over", "10.0.0.1:8770")
    assert_refused(f"{CREATE_THREE} --carry-over", "10.0.0.1:8770")
    reader.run(f"ip -netns a rule del to {WORKSTATION_ADDRESS} sport 8770-8771 blackhole")

    # The Raft connections of c fail at once.
    for name in "abc":
        reader.run(f"ip -netns {name} rule add {'' if name == 'c' else 'to 10.0.0.3'} dport 8771 prohibit")
    assert_refused(f"{CREATE_THREE} --carry-over", "10.0.0.3:8771")

    # Voters that start together can use c's own connections, but the leader cannot add c to a restored cluster.
    reader.run("ip -netns c rule del dport 8771 prohibit")
    assert_refused(f"{CREATE_THREE} --carry-over", "10.0.0.3:8771")
    reader.run("ip rule add to 10.0.0.2 dport 8770 prohibit")
    _, errors = run_create(reader, f"{CREATE_THREE} --no-carry-over", 0)
    # On a busy machine, lines about the voters' slow start contain their URLs.
    assert re.findall(r" ([\d.]+:877\d)", errors) == ["10.0.0.2:8770"]
    assert not (reader.home / ".config/ringrift/unfinished").exists()


def test_a_missing_package_fails_the_command_and_the_printed_table_installs_it(reader: Reader) -> None:
    reader.run("echo 'import boards' >> game/game.py")
    start_local_run(reader)
    output, errors = run_create(reader, f"{CREATE_ONE} --carry-over --json", 1)
    jobs = json.loads(output[output.rindex("{", 0, output.index('"page"')) :])["jobs"]
    assert jobs["state"] == "failing"
    assert any("boards" in stage["error"] for stage in jobs["stages"])

    table, command = re.search(r"\[build\]\n.*\n", errors), re.search(r"`ringrift-node (projects update .*?)`", errors)
    assert table
    assert command
    with (reader.home / "game/ringrift.toml").open("a") as file:
        file.write(table[0])
    (reader.home / "game/requirements.txt").write_text("board-tools\n")
    print(reader.run(f"unset PYTHONPATH\n{NODE} {command[1]}"))

    def has_played_games() -> bool:
        totals = json.loads(reader.run(f"{NODE} status --json"))["totals"]
        return totals.get("connect-four", {}).get("games", 0) > 0

    wait_until(has_played_games, "games with the new environment", 180, interval_s=3)
