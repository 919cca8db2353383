"""The cluster itself: its state and settings, who leads it, what happened."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Raw, Struct

from ringrift_cluster.client.errors import Unreachable
from ringrift_cluster.client.operations.operation import PAUSE_S, Lines, Resource, operation, stream_operation
from ringrift_cluster.client.paths import path_of
from ringrift_cluster.client.session import Emit, Failed, Flow, Next, StreamFlow, Wait
from ringrift_cluster.protocol.admin import Pause
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.costs import CostQuery, CostTable
from ringrift_cluster.protocol.history import MAIN, History, HistoryQuery
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.settings import Change, SettingList, SettingRemoval, SettingView
from ringrift_cluster.protocol.status import Status
from ringrift_cluster.protocol.voters import FeatureLevel, Leader, Raise, Transfer, Transferred
from statemachine.replica import ReplicaStatus
from statemachine.schema.cluster import Event


class Dump(Struct, frozen=True):
    """The whole state, or one table of it, at one index. `digest` is the running chain there."""

    cluster_id: str
    node_id: str
    index: int
    term: int
    digest: str
    #: table to key to row, as plain data
    tables: dict[str, dict[str, dict[str, Any]]]
    #: what the node leaves open to the network because of --insecure
    exposure: str = ""


class ClusterOperations(Resource):
    @operation
    def status(self, view: View = View()) -> Flow[Status]:
        return self.session.get("/status", Status, view)

    @operation
    def raft_state(self) -> Flow[ReplicaStatus]:
        return self.session.get("/raft/state", ReplicaStatus)

    @operation
    def leader(self) -> Flow[Leader]:
        return self.session.get("/election/leader", Leader)

    @operation
    def transfer_leadership(self, target: str | None = None) -> Flow[Transferred]:
        """Hand leadership to a voter. Not repeated: a second hand-over would be another one."""
        answer = yield from self.session.change("/admin/election/start", Transferred, Transfer(target), retry=False)
        self.session.leader_url = None
        return answer

    @operation
    def pause(self, paused: bool, reason: str = "") -> Flow[Outcome]:
        """Stop or resume placement and claims in the whole cluster."""
        return self.session.command("/admin/pause", Pause(paused, reason))

    @operation
    def feature_level(self) -> Flow[FeatureLevel]:
        return self.session.get("/admin/feature-level", FeatureLevel)

    @operation
    def raise_feature_level(self, level: int) -> Flow[Outcome]:
        """Let the cluster use what came with a feature level; every node must support it."""
        return self.session.command("/admin/feature-level", Raise(level))

    @operation
    def settings(self) -> Flow[SettingList]:
        return self.session.get("/settings", SettingList)

    @operation
    def setting(self, name: str, view: View = View()) -> Flow[SettingView]:
        return self.session.get(path_of("settings", name), SettingView, view)

    @operation
    def change_setting(self, name: str, value: object, *, expected_version: int = -1, by: str = "") -> Flow[Outcome]:
        """Set one cluster setting to plain data; with a version, only if nobody changed it meanwhile."""
        encoded = value if isinstance(value, Raw) else Raw(msgspec.json.encode(value))
        body = Change(value=encoded, expected_version=expected_version, by=by)
        return self.session.change(path_of("settings", name), Outcome, body, method="PUT")

    @operation
    def remove_setting(self, name: str, *, by: str = "") -> Flow[Outcome]:
        """Remove the setting of a controller, which then runs with its defaults."""
        return self.session.change("/settings/remove", Outcome, SettingRemoval(name=name, by=by))

    @operation
    def history(self, *series: str, begin: int = -86_400, end: int = 0, step: int = 0) -> Flow[History]:
        """Figures over time: means of `step` seconds, from `begin` to `end` (seconds since 1970; below 0: ago)."""
        query = HistoryQuery(series=",".join(series or MAIN), begin=begin, end=end, step=step)
        return self.session.get("/metrics/history", History, query)

    @operation
    def costs(self, query: CostQuery = CostQuery()) -> Flow[CostTable]:
        """What the jobs of the last hours cost, by config and node."""
        return self.session.get("/costs", CostTable, query)

    @stream_operation
    def events(
        self,
        *,
        since: int = 0,
        last: int = 0,
        max_age_s: float = 0,
        follow: bool = False,
        kinds: Sequence[str] = (),
        work_type: str = "",
        config: str = "",
        key: str = "",
    ) -> StreamFlow[Event]:
        """Emit events after the sequence number `since` (-1: from now on), the `last` so many, or young ones.

        A broken stream is resumed where it was.
        """
        seq = since
        asked = {"kinds": ",".join(kinds), "type": work_type, "config": config, "key": key}
        begin = {"last": str(last or ""), "max_age_seconds": str(max_age_s or "")}
        params = {**asked, **begin, "follow": "true" if follow else ""}
        while True:
            yield from self.session.open("/events", {k: v for k, v in {**params, "since": str(seq)}.items() if v})
            lines = Lines(msgspec.json.Decoder(Event), "an event")
            while isinstance(chunk := (yield Next()), bytes):
                for event in lines.take(chunk):
                    seq = event.seq
                    yield Emit(event)
            if not follow and chunk is None:
                return
            yield Wait(PAUSE_S)

    @operation
    def dump(self, table: str = "") -> Flow[Dump]:
        """The replicated rows of the node that answers, from one consistent view."""
        return self.session.get("/state/dump", Dump, table=table)

    @stream_operation
    def backup(self) -> StreamFlow[bytes]:
        """Emit the bytes of a snapshot that holds everything acknowledged before now. Raises ClientError."""
        yield from self.session.open("/feed/backup", {})
        while isinstance(chunk := (yield Next()), bytes):
            yield Emit(chunk)
        if isinstance(chunk, Failed):
            raise Unreachable(
                ProblemDocument("unreachable", f"the backup broke off: {chunk.reason}; take it again", 0, "No answer")
            )
