"""Reports the problems that only this node can detect to the cluster, which raises alerts for them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Sequence

from executors.types import StorageStatus
from statemachine.commands import encode_command
from statemachine.commands.peers import MAX_NODE_PROBLEMS, ReportNodeProblems
from statemachine.conditions import Condition
from statemachine.errors import Rejected
from statemachine.replica import Replica, ReplicaError
from statemachine.schema.artifacts import STORE
from statemachine.schema.peers import Peer
from statemachine.types import NodeProblem, NodeProblemCode

log = logging.getLogger("ringrift.node")

CHECK_INTERVAL_S = 5.0
#: Texts contain changing numbers and digests, so a change of only the texts is written at most once in this interval.
TEXT_UPDATE_INTERVAL_S = 300.0
#: The storage service retries by itself, so its error is a problem only if errors have persisted for this long.
STORAGE_ERROR_GRACE_S = 300.0
MAX_TEXT_CHARACTERS = 1_000


class NodeProblemReporter:
    """Keeps the problems in this node's row of the cluster state equal to the problems that the node has."""

    def __init__(
        self,
        node_id: str,
        replica: Replica,
        collect_problems: Callable[[], Sequence[Condition]],
        read_storage_status: Callable[[], StorageStatus | None],
        monotonic_s: Callable[[], float] = time.monotonic,
        collect_failing_tasks: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        self._node_id = node_id
        self._replica = replica
        self._collect_problems = collect_problems
        self._collect_failing_tasks = collect_failing_tasks
        self._read_storage_status = read_storage_status
        self._monotonic_s = monotonic_s
        self._reported_s = float("-inf")
        self._storage_checked_s = monotonic_s()
        #: How long the storage service has had an error, excluding the time in which the cluster had no leader.
        self._storage_error_duration_s = 0.0

    async def run(self) -> None:
        while True:
            await self.report_changes()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def report_changes(self) -> None:
        """Propose this node's problems if the cluster state lists others. The next call repeats a failed report."""
        found = [*self._collect_problems(), *self._collect_storage_problems()][:MAX_NODE_PROBLEMS]
        problems = tuple(
            NodeProblem(NodeProblemCode(problem.code), _make_storable(problem.sentence)) for problem in found
        )
        state = self._replica.live_state()
        if state is None or not self._replica.status().ready:
            return
        errors = sorted(self._collect_failing_tasks().items())
        failing_tasks = tuple((task, _make_storable(error)) for task, error in errors[:MAX_NODE_PROBLEMS])
        report = ReportNodeProblems(self._node_id, problems, failing_tasks)
        node = state.peers.get(self._node_id)
        if node is None or not self._is_report_due(node, report):
            return
        try:
            proposal = await self._replica.propose([encode_command(report)])
        except ReplicaError as error:
            log.info("event=problems_not_reported reason=%s", error)
            return
        (result,) = proposal.results
        if isinstance(result, Rejected):
            log.info("event=problems_not_reported reason=%s", result.detail)
        else:
            self._reported_s = self._monotonic_s()

    def _is_report_due(self, node: Peer, report: ReportNodeProblems) -> bool:
        stored_problems, stored_tasks = node.problems or (), node.failing_tasks or {}
        tasks = dict(report.failing_tasks)
        has_new_codes = [problem.code for problem in stored_problems] != [problem.code for problem in report.problems]
        if has_new_codes or stored_tasks.keys() != tasks.keys():
            return True
        has_new_texts = stored_problems != report.problems or stored_tasks != tasks
        return has_new_texts and self._monotonic_s() - self._reported_s >= TEXT_UPDATE_INTERVAL_S

    def _collect_storage_problems(self) -> list[Condition]:
        storage = self._read_storage_status() or StorageStatus()
        now_s = self._monotonic_s()
        # An upload's error outlasts the recovery by a pass, and must not raise a second alert during that time.
        if not storage.last_error or storage.last_error in storage.failing_uploads.values():
            self._storage_error_duration_s = 0.0
        elif self._replica.status().ready:
            self._storage_error_duration_s += now_s - self._storage_checked_s
        self._storage_checked_s = now_s
        if storage.failing_uploads:
            targets = ", ".join(storage.failing_uploads)
            target, error = next(iter(storage.failing_uploads.items()))
            cause = f"uploads to {targets} keep failing ({error})"
            remedy = "unless that error names the cause, check this node's uplink and the route to the receiver"
            return [Condition(NodeProblemCode.UPLOADS_FAILING, cause, "" if target.startswith(STORE) else remedy)]
        if self._storage_error_duration_s >= STORAGE_ERROR_GRACE_S:
            cause = f"storing or copying files keeps failing ({storage.last_error})"
            return [Condition(NodeProblemCode.STORAGE_FAILING, cause, "see the node's log")]
        return []


def _make_storable(text: str) -> str:
    """Shorten a text, and replace the surrogates of undecodable file names, which a command cannot contain."""
    return text[:MAX_TEXT_CHARACTERS].encode(errors="replace").decode()
