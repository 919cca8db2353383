"""Real nodes that hold an aged state."""

from __future__ import annotations

import contextlib
import itertools
import os
import secrets
import threading
from pathlib import Path

import httpx
from msgspec.structs import replace

from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.log import Journal
from ringrift_cluster.raft.log_store import SqliteJournalStore
from statemachine import snapshot_format
from statemachine.commands.matches import RecordMatch
from statemachine.commands.peers import RecordHeartbeats
from statemachine.schema.cluster import Voters
from statemachine.types import Beat, VoterInfo
from tests.bench.aged_sample import Tables
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

CLUSTER_ID, LOG_INDEX = "0" * 24, 1_000_000
TIMEOUT_S = 300
#: This request waits for the first fit.
RATINGS = "/elo/history?champions=true"


def write_snapshot(tables: Tables, path: Path, voters: tuple[str, ...] = ()) -> None:
    level = tables["cluster"][0].feature_level
    frozen = snapshot_format.FrozenState(LOG_INDEX, 1, bytes(32), level, tables, None, b"")
    with path.open("wb") as file:
        snapshot_format.write(frozen, snapshot_format.build_header(frozen, CLUSTER_ID, voters), file)


def create_cluster(tables: Tables, folder: Path, voters: int, followers: int) -> TestCluster:
    """Write the data directories as `cluster restore` does, but for all voters at once. No node is started."""
    cluster = TestCluster(folder, voters, followers, cpu_slots=0)
    cluster.configure_nodes()
    for node in cluster.nodes.values():
        node.preloaded, node.progress_every_s = False, None
    raft_ports = [member.rpartition("/")[2] for member in cluster.nodes["v1"].cluster.split(",")]
    infos = tuple(
        VoterInfo(node.name, f"{node.host}:{port}", node.url, secrets.token_hex(16))
        for node, port in zip(cluster.nodes.values(), raft_ports, strict=False)
    )
    # The simulated machines have no address at which a voter could look for them.
    peers = [replace(peer, address="") for peer in tables["peers"]]
    snapshot = folder / "aged.snap"
    tables = tables | {"voters": [Voters(LOG_INDEX, "", infos)], "peers": peers}
    write_snapshot(tables, snapshot, tuple(info.node for info in infos))
    for info in infos:
        paths = DataDir(folder / info.node)
        paths.create()
        os.link(snapshot, paths.snapshots_dir / f"{LOG_INDEX}-1.snap")
        store = SqliteJournalStore(paths.journal_file)
        journal = Journal(store.load())
        journal.reset_to_snapshot(LOG_INDEX, 1)
        journal.setCurrentTerm(1, None)
        metadata = {"node_id": info.node, "log_id": info.log_id, "cluster_id": CLUSTER_ID, "admitted": "1"}
        for name, value in metadata.items():
            journal.set_durable_metadata(name, value)
        store.write(journal.pop_unwritten_changes())
        store.close()
    return cluster


def start_nodes(nodes: list[NodeProcess]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        wait_until(lambda node=node: node.get("/raft/state", TIMEOUT_S)["ready"], f"{node.name} to be ready", TIMEOUT_S)


def build_heartbeats(tables: Tables) -> RecordHeartbeats:
    return RecordHeartbeats(tuple(Beat(peer.peer, 1) for peer in tables["peers"]))


def report_results(leader: NodeProcess, tables: Tables, has_ended: threading.Event) -> None:
    """Keep the simulated machines alive, and outdate the ratings every second."""
    heartbeats, match = build_heartbeats(tables), tables["matches"][-1]
    for number in itertools.count():
        if has_ended.wait(1):
            return
        with contextlib.suppress(httpx.HTTPError):  # The measurements show an outage.
            leader.propose(heartbeats, RecordMatch(f"m{number}", match.config, match.result))
