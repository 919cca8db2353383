"""Real nodes keep their quorum during `fleet` commands, and an interrupted restore continues. Tests run in order."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import asyncssh
import pytest

from ringrift_cluster.client import NewWork
from tests.system.cluster.test_fleet import WITHOUT_SYSTEMD
from tests.system.cluster.test_fleet_lifecycle import Lifecycle

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-fleet-lifecycle"), WITHOUT_SYSTEMD]


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lifecycle]:
    operator = Lifecycle(tmp_path_factory.mktemp("interruptions"))
    try:
        operator.run(*operator.create())
        yield operator
    finally:
        operator.stop()


def list_followers_and_leader(operator: Lifecycle) -> list[str]:
    operator.wait_for("abc")
    with operator.client() as client:
        leader = client.leader().leader_id
    return sorted("abc", key=lambda name: name == leader)


def test_install_and_stop_keep_the_quorum(operator: Lifecycle) -> None:
    order = list_followers_and_leader(operator)
    results = operator.run_json("fleet", "install", *order[::-1], "--set", "cpu_slots=1")
    assert results[-1]["name"] == order[-1]
    assert {operator.settings(name)["cpu_slots"] for name in "abc"} == {1}

    # The setting is valid, but a node cannot start with it.
    first, second, _ = list_followers_and_leader(operator)
    operator.run("fleet", "stop", first, second, code=1)
    before = operator.processes()
    operator.run("fleet", "install", "a", "b", "c", "--set", "cluster_secret_file=/missing", code=1)
    assert {name for name, pid in operator.processes().items() if pid != before[name]} == {first}
    operator.run("fleet", "stop", second, code=1)
    operator.run("fleet", "install", second, "--set", "cpu_slots=2", code=1)
    assert operator.processes()[second] == before[second]
    with operator.client() as client:
        client.work_add(NewWork(work_id="before", work_type="export"))

    operator.run("fleet", "stop", "--all")
    operator.run("fleet", "install", "a", "b", "c", "--set", "cluster_secret_file=null")
    operator.wait_for("abc")


def interrupt_at(operator: Lifecycle, arguments: list[str], line_start: str) -> None:
    process = operator.start(*arguments)
    assert process.stdout
    next(line for line in process.stdout if line.startswith(line_start))
    process.send_signal(signal.SIGINT)
    output, _ = process.communicate()
    assert process.returncode == 130, output


def test_an_interrupted_restore_continues_and_keeps_new_writes_and_host_keys(operator: Lifecycle) -> None:
    backup, ca_key = str(operator.folder / "cluster.backup"), operator.folder / "my ca.key"
    operator.run("cluster", "backup", backup)
    operator.run("fleet", "stop", "--all")
    (operator.own.certs_dir / "ca.key").rename(ca_key)
    for name in "bc":
        server = operator.machines[name]
        server.kill()
        asyncssh.generate_private_key("ecdsa-sha2-nistp256").write_private_key(server.directory / "host")
        server.start()
    restore = ["fleet", "restore", backup, "--replace-logs", "--ca-key", str(ca_key), "--set", "cpu_slots=3"]
    assert "--forget-host-key b" in operator.run(*restore, code=1)

    new_keys = ["--accept-new", "--forget-host-key", "b", "--forget-host-key", "c"]
    interrupt_at(operator, [*restore, *new_keys], "a: restored")
    interrupt_at(operator, restore, "b: is a voter")
    with operator.client() as client:
        client.work_add(NewWork(work_id="between", work_type="export"))
        cluster_id = client.status().cluster_id
    # This replaces the saved inventory with that of the unfinished cluster.
    operator.run("fleet", "list")
    operator.kill("a", "b")
    operator.run(*restore)

    operator.wait_for("abc")
    with operator.client() as client:
        assert client.status().cluster_id == cluster_id
        assert client.work("before")
        assert client.work("between")
    assert {operator.listed_voters(name) for name in "abc"} == {"abc"}
    assert {operator.settings(name)["cpu_slots"] for name in "abc"} == {3}
