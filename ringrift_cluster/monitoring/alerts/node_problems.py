"""The alerts for problems that nodes report about themselves."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.query_results import Alarm
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.types import NodeProblemCode
from statemachine.work.availability import REACHABLE

#: Maximum number of further nodes that an alert names. The rest are only counted.
MAX_NAMED = 5


def find_node_problem_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for each code that reachable nodes report, with the text of the first of those nodes."""
    texts_by_code: dict[NodeProblemCode, dict[str, list[str]]] = {}
    for name in sorted(state.index.with_problems):
        peer = state.peers[name]
        for problem in peer.problems or ():
            if _is_problem_current(peer, problem.code):
                texts_by_code.setdefault(problem.code, {}).setdefault(name, []).append(problem.text)
    for code, texts_by_node in sorted(texts_by_code.items()):
        first_node, *other_nodes = texts_by_node
        # The webhook receives only the headline, so the headline includes the advice.
        headline = f"node {first_node}: {'; '.join(texts_by_node[first_node])}{_format_other_nodes(other_nodes)}"
        yield Alarm.of(code.value, len(texts_by_node), headline)


def _is_problem_current(peer: Peer, code: NodeProblemCode) -> bool:
    """A transfer problem often ends when another node recovers, and a silent node cannot withdraw its report."""
    if code in (NodeProblemCode.UPLOADS_FAILING, NodeProblemCode.STORAGE_FAILING):
        return peer.status is PeerStatus.ALIVE
    return peer.status in REACHABLE


def _format_other_nodes(nodes: list[str]) -> str:
    if not nodes:
        return ""
    remainder = f" and {len(nodes) - MAX_NAMED} more" if len(nodes) > MAX_NAMED else ""
    return f" (also affected: {', '.join(nodes[:MAX_NAMED])}{remainder})"
