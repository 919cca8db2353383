"""The data directories and backups of every release open with all their rows."""

import json
import tarfile
from pathlib import Path

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from ringrift_cluster.raft.recovery import read_state_offline
from statemachine.cluster import control
from statemachine.commands.peers import RecordHeartbeats
from statemachine.feature_levels import BASE_LEVEL, MINIMUM_FEATURE_LEVEL, PROGRAM_LIMITS, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import PeerStatus
from statemachine.types import Beat
from statemachine.work import window_size
from tests.support.node_processes import NodeProcess, free_ports
from tests.support.preloaded import run_cli
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    games_file,
    join_node,
)
from tests.support.upgrades import build_upgrade_command
from tests.support.waiting import wait_until

#: Shorter than `retention.dead_peer_ms`, so that a heartbeat after each step keeps a node.
STEP_MS = 6 * 3_600_000
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/rows.json"))


def rows(directory):
    """Return all tables of a stopped node's data directory."""
    dump = run_cli("state", "dump", "--json", "--data-dir", str(directory))
    assert dump.returncode == 0, dump.stderr
    return json.loads(dump.stdout)["tables"]


def changed(old, new, where=""):
    """What an earlier dump says and a later one does not say in the same way; more may be said."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key in new:
                yield from changed(value, new[key], f"{where}/{key}")
            else:
                yield f"{where}/{key} is gone"
    elif old != new:
        yield f"{where}: {old!r} is {new!r}"


@pytest.fixture(scope="module", params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


@pytest.fixture
def data(release, tmp_path):
    with tarfile.open(release / "data.tar.xz") as packed:
        # Python before 3.11.4 has no extraction filters; later versions warn if none is given.
        packed.extractall(tmp_path, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))
    return tmp_path


@pytest.fixture
def voter(data):
    """The voter of that release, started by this one, at the addresses of today."""
    http, raft = free_ports(2)
    node = NodeProcess("v1", f"v1=127.0.0.1:{http}/{raft}", http, data / "v1", "voter", 0)
    node.start()
    yield node
    if node.alive:
        node.kill()


@pytest.mark.system
@pytest.mark.cluster
def test_a_voter_continues_from_released_data(release, data, voter):
    wait_until(lambda: voter.get("/status")["is_leader"] and voter.get("/ready"), "the voter to lead", 60)
    (cluster,) = json.loads((release / "rows.json").read_text())["cluster"].values()
    is_old = cluster["feature_level"] < MINIMUM_FEATURE_LEVEL
    assert voter.get("/status")["feature_level"] == (SUPPORTED_FEATURE_LEVEL if is_old else cluster["feature_level"])
    item = {"work_id": "later", "work_type": "games", "template": "games", "params": {"games": "3"}}
    voter.post("/work/add", item).raise_for_status()
    assert voter.get("/work/real")["work"]["counts"] == {"games": 3, "positions": 21}
    # The voter's own agent may have taken it already.
    assert voter.get("/work/later")["work"]["status"] in ("pending", "claimed", "running", "completed")


def test_every_row_that_a_release_stored_is_there(release, data):
    wanted = json.loads((release / "rows.json").read_text())
    assert [*changed(wanted, rows(data / "v1"))] == []


def collect_surviving_rows(directory, *, raises_level):
    """Add games beyond the initial window, run retention for ten days, and return the keys of each step's rows."""
    cluster = StateMachineCluster()
    machine = cluster.machine = read_state_offline(directory, None)
    state = machine.state
    cluster.index, cluster.term, cluster.elapsed_ms = machine.index, machine.term, state.cluster.clock_elapsed_ms
    growth_percent = 100 if state.cluster.feature_level > BASE_LEVEL else 0
    config = define_game_config("grown", window_games=10, games_between=10, window_growth_percent=growth_percent)
    cluster.apply_steps(join_node("new"), define_template(), config)
    for name in (f"play{number}" for number in range(20)):
        cluster.apply_steps(add_work(name, config="grown"), assign_work(name, "new"))
        cluster.apply_steps(complete_job(name, counts={"games": 10}, outputs=(games_file(name, 10),)))
    beats = RecordHeartbeats(
        tuple(
            Beat(peer.peer, peer.incarnation, replace(peer.facts, feature_level=SUPPORTED_FEATURE_LEVEL))
            for peer in state.peers.values()
            if peer.status is not PeerStatus.DEAD
        )
    )
    cluster.apply_steps(beats, *([build_upgrade_command(state)] if raises_level else []))
    surviving_rows = set()
    for step in range(40):
        cluster.elapsed_ms += STEP_MS
        cluster.apply(beats)
        cluster.apply(*expire_artifacts(state))
        surviving_rows |= {(step, table, key) for table, keys in state.tables.items() for key in keys}
    return {row for row in surviving_rows if row[1] != "events"}


@pytest.mark.system
def test_raising_the_feature_level_expires_no_additional_file_or_row(data, monkeypatch):
    def report_small_trainer(state, key, config):
        return 1 if state.cluster.supports(PROGRAM_LIMITS) else None

    monkeypatch.setattr(window_size, "find_memory_capacity", report_small_trainer)
    monkeypatch.setattr(control, "MAX_STEP_MS", STEP_MS)
    kept_rows = collect_surviving_rows(data / "v1", raises_level=False)
    assert (39, "artifacts", digest_of("play19")) in kept_rows
    assert (39, "peers", "new") in kept_rows
    assert kept_rows - collect_surviving_rows(data / "v1", raises_level=True) == set()


def test_a_backup_of_a_release_becomes_a_cluster(data):
    result = run_cli(
        "cluster",
        "restore",
        str(data / "backup"),
        "--data-dir",
        str(data / "anew"),
        "--cluster",
        "v1=127.0.0.1:8770",
        "--json",
    )
    assert result.returncode == 0, result.stderr
    restored_rows = rows(data / "anew")
    assert restored_rows["work"]["real"]["status"] == "completed"
    # Below level 5, a restore would record neither the rented machines' cluster nor the nodes with newer states.
    (cluster,) = restored_rows["cluster"].values()
    assert cluster["feature_level"] >= MINIMUM_FEATURE_LEVEL
    assert cluster["earlier_ids"] == [json.loads(result.stdout)["old_cluster_id"]]
    assert "orphaned_states" in cluster


def test_a_backup_in_format_4_is_restored_with_its_wrapped_rows(tmp_path):
    """A node of 0.8.0 sent this backup to a client of feature level 6, so it wrapped the templates with `stdio`."""
    release = Path(__file__).parent / "282da93"
    backup = release / "format-4.backup"
    assert b"format_4_section" in backup.read_bytes()
    result = run_cli(
        "cluster", "restore", str(backup), "--data-dir", str(tmp_path / "new"), "--cluster", "v1=127.0.0.1:8770"
    )
    assert result.returncode == 0, result.stderr
    recorded_rows = json.loads((release / "rows.json").read_text())
    restored_rows = rows(tmp_path / "new")
    for table in ("settings", "pinned_templates", "models", "matches"):
        assert recorded_rows[table]
        assert [*changed(recorded_rows[table], restored_rows[table], table)] == []


def test_the_comparison_reports_changed_and_missing_values():
    assert [*changed({"a": {"b": 1, "c": 2}}, {"a": {"b": 3, "d": 4}})] == ["/a/b: 1 is 3", "/a/c is gone"]
