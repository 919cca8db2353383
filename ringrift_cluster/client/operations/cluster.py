"""Cluster-wide operations: state, settings, leadership and events."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Raw, Struct

from ringrift_cluster.client.errors import Unreachable
from ringrift_cluster.client.operations._event_stream import stream_events
from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation, stream_operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import EmitValueStep, Flow, Next, RequestFailure, StreamFlow
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.costs import CostQuery, CostTable
from ringrift_cluster.protocol.events import EventQuery
from ringrift_cluster.protocol.history import DEFAULT_SERIES, History, HistoryQuery
from ringrift_cluster.protocol.overview import Overview, OverviewQuery
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.settings import Change, SettingChanged, SettingList, SettingView
from ringrift_cluster.protocol.status import Status
from ringrift_cluster.protocol.voters import FeatureLevel, Leader, Transfer, Transferred
from ringrift_cluster.protocol.wire import encode_request
from ringrift_cluster.protocol.writes import Write
from statemachine.replica import ReplicaStatus
from statemachine.schema.cluster import Event


class Dump(Struct, frozen=True):
    """The cluster state, or one of its tables, at one Raft log index. `digest` is the chained digest at that index."""

    cluster_id: str
    node_id: str
    index: int
    term: int
    digest: str
    #: Records as plain data, indexed by table name and then by key.
    tables: dict[str, dict[str, dict[str, Any]]]
    #: Describes what the node exposes to the network because of --insecure.
    exposure: str = ""


class ClusterOperations(OperationGroup):
    @operation
    def send[Reply](self, request: Write[Reply]) -> Flow[Reply]:
        """Send the request of a write operation, such as a `NewToken`, and return its response."""
        return self.session.send(request)

    @operation
    def status(self, view: View = View()) -> Flow[Status]:
        """Return the cluster's health, alerts and totals, as the responding node sees them."""
        return self.session.get("/status", Status, view)

    @filter_operation(OverviewQuery)
    def overview(self, query: OverviewQuery = OverviewQuery()) -> Flow[Overview]:
        """Return the champion, the rating and the current activity of each config."""
        return self.session.get("/overview", Overview, query)

    @operation
    def raft_state(self) -> Flow[ReplicaStatus]:
        """Return the Raft role, term and log position of the responding node."""
        return self.session.get("/raft/state", ReplicaStatus)

    @operation
    def leader(self) -> Flow[Leader]:
        """Return the current leader."""
        return self.session.get("/election/leader", Leader)

    @operation
    def transfer_leadership(self, target: str | None = None) -> Flow[Transferred]:
        """Transfer leadership to a voter. The request is not retried, because a retry would start a second transfer."""
        response = yield from self.session.send(Transfer(target), retry=False)
        self.session.leader_url = None
        return response

    @operation
    def feature_level(self) -> Flow[FeatureLevel]:
        """Return the cluster's feature level and the levels that its nodes support."""
        return self.session.get("/admin/feature-level", FeatureLevel)

    @operation
    def settings(self) -> Flow[SettingList]:
        """List the cluster settings."""
        return self.session.get("/settings", SettingList)

    @operation
    def setting(self, name: str, view: View = View()) -> Flow[SettingView]:
        """Return one cluster setting with its version."""
        return self.session.get(build_resource_path("settings", name), SettingView, view)

    @operation
    def change_setting(
        self, name: str, value: object, *, expected_version: int = -1, by: str = ""
    ) -> Flow[SettingChanged]:
        """Set a cluster setting. With `expected_version`, the write succeeds only if the setting still has that
        version.
        """
        encoded = value if isinstance(value, Raw) else Raw(encode_request(value))
        body = Change(value=encoded, expected_version=expected_version, by=by)
        return self.session.send_write(build_resource_path("settings", name), SettingChanged, body, method="PUT")

    @operation
    def history(self, *series: str, begin: int = -86_400, end: int = 0, step: int = 0) -> Flow[History]:
        """Return metric history from `begin` to `end`, averaged over intervals of `step` seconds.

        Times are Unix timestamps in seconds. Negative values are relative to now.
        """
        query = HistoryQuery(series=",".join(series or DEFAULT_SERIES), begin=begin, end=end, step=step)
        return self.session.get("/metrics/history", History, query)

    @filter_operation(CostQuery)
    def costs(self, query: CostQuery = CostQuery()) -> Flow[CostTable]:
        """Return the cost of the jobs of recent hours, by config and node."""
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
        """Stream cluster events. An interrupted stream resumes after the last event received.

        `since` selects events after that sequence number (-1 means from now on), `last` selects that many of the latest
        events, and `max_age_s` selects events by age.
        """
        query = EventQuery(
            since=since,
            last=last,
            max_age_seconds=max_age_s,
            follow=follow,
            kinds=",".join(kinds),
            type=work_type,
            config=config,
            key=key,
        )
        yield from stream_events(self.session, query)

    @operation
    def dump(self, table: str = "") -> Flow[Dump]:
        """Return a consistent snapshot of the cluster state from the node that handles the request."""
        return self.session.get("/state/dump", Dump, table=table)

    @stream_operation
    def backup(self) -> StreamFlow[bytes]:
        """Stream the bytes of a snapshot that includes every write acknowledged so far. Raises ClientError.

        The snapshot has no models, games or code. For a complete backup, run `ringrift-node cluster backup`.
        """
        yield from self.session.open("/feed/backup", {})
        while isinstance(chunk := (yield Next()), bytes):
            yield EmitValueStep(chunk)
        if isinstance(chunk, RequestFailure):
            raise Unreachable(
                ProblemDocument(
                    "unreachable", f"the backup was interrupted: {chunk.reason}; run the backup again", 0, "No response"
                )
            )
