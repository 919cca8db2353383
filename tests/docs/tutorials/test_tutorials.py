"""The tutorials and the README work as written, from the installation to the result. Run `make test-tutorials`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import asyncssh
import pytest

# This module switches off the telemetry of ONNX Runtime before it loads the library.
from executors.workloads.nn.compiled import onnxruntime
from tests.docs.tutorials.pages import read_sections
from tests.docs.tutorials.reader import Reader
from tests.external.containers.terminal import ROOT, TIMEOUT_S
from tests.support.libraries import lend_libraries
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-tutorials")]

#: The machines of the fleet tutorial.
MACHINE_ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3", "gpu-1": "10.0.0.21"}
WORKSTATION_ADDRESS = "10.0.0.100"


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with closing(Reader(tmp_path / "me")) as reader:
        yield reader


def read_tutorial(name: str) -> str:
    return (ROOT / "docs" / "tutorials" / f"{name}.md").read_text(encoding="utf-8")


def read_readme(*headings: str) -> str:
    return read_sections((ROOT / "README.md").read_text(encoding="utf-8"), headings)


def connect_machine(reader: Reader, name: str, address: str) -> None:
    """Give a machine a network namespace, so that it has its own ports, and connect it to the reader's bridge."""
    reader.run(f"""
        ip netns add {name}
        ip link add to-{name} master lan up type veth peer name eth0 netns {name}
        ip -netns {name} address add {address}/24 dev eth0
        ip -netns {name} link set eth0 up
        ip -netns {name} link set lo up
    """)


def start_ssh_machines(reader: Reader, directory: Path) -> None:
    """Create the machines on a private network, each with an SSH server that the reader has used before."""
    reader.run(f"ip link add lan up type bridge\nip address add {WORKSTATION_ADDRESS}/24 dev lan")
    ssh_directory = reader.home / ".ssh"
    ssh_directory.mkdir()
    user_key, host_key = (asyncssh.generate_private_key("ssh-ed25519") for _ in range(2))
    user_key.write_private_key(ssh_directory / "id_ed25519")
    known_host = f"{','.join(MACHINE_ADDRESSES.values())} {host_key.export_public_key().decode()}"
    (ssh_directory / "known_hosts").write_text(known_host)
    for name, address in MACHINE_ADDRESSES.items():
        home = directory / name
        # The machines cannot reach a package index.
        lend_libraries(home / ".ringrift-node" / name)
        host_key.write_private_key(home / "host")
        user_key.write_public_key(home / "authorized")
        connect_machine(reader, name, address)
        server = f"ip netns exec {name} {sys.executable} -m tests.support.sshd {home} {address} 22"
        reader.run(f"(cd {ROOT}; HOME={home} {server}) > {home}/log 2>&1 &")
        probe = f": < /dev/tcp/{address}/22"
        wait_until(lambda probe=probe: reader.try_run(probe).returncode == 0, f"the SSH server of {name}")


def count_wins_against_first_model(reader: Reader) -> int:
    return int(reader.run("python match.py ../champion.json ../first.json --games 400").split()[0])


def test_the_board_game_tutorial_exports_a_trained_model(reader: Reader) -> None:
    reader.follow(read_tutorial("board-game"))
    network = onnxruntime.InferenceSession(reader.home / "hex-tutorial" / "hex5.onnx")
    assert network.get_modelmeta().custom_metadata_map["openspiel_game"] == "hex(board_size=5)"


def test_the_own_engine_tutorial_trains_a_stronger_model(reader: Reader) -> None:
    reader.follow(read_tutorial("own-engine"))
    assert count_wins_against_first_model(reader) > 200


def test_the_engine_patch_tutorial_accepts_one_patch_and_rejects_another(reader: Reader) -> None:
    # The page shows both verdicts, and `tests wait` reports each of them in its exit code.
    reader.follow(read_tutorial("engine-patch"))


def test_the_fleet_tutorial(reader: Reader, tmp_path: Path) -> None:
    start_ssh_machines(reader, tmp_path)
    before_loss, after_loss = read_tutorial("fleet").split("Switch off `c`")
    during_loss, after_return = after_loss.split("Switch on or reconnect `c`")
    reader.follow(before_loss)
    reader.run("ip link set to-c down")
    reader.follow(during_loss)
    reader.run("ip link set to-c up")
    reader.follow(after_return)


def test_the_readme_leads_to_a_first_promotion_of_a_game_and_a_project(reader: Reader) -> None:
    reader.follow(read_readme("Train a first model"))
    for config in ("othello", "connect-four"):
        query = f"ringrift-node events --kinds promoted --config {config}"
        wait_until(lambda query=query: "previous=g0" in reader.run(query), "a promotion", TIMEOUT_S, interval_s=3)


def test_the_readme_starts_a_cluster(reader: Reader) -> None:
    reader.follow("```sh\npython3.14 -m venv ~/venv\n. ~/venv/bin/activate\npip install .\n```")
    reader.follow(read_readme("Start a cluster by hand"))
    assert "hello-1" in (reader.home / "state.json").read_text()
