"""Routes that list the sweeps and retry their failed lines."""

from __future__ import annotations

from itertools import batched

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import propose
from ringrift_cluster.operations.work.sweep_views import list_failed_lines, list_sweeps
from ringrift_cluster.protocol.sweep_views import RetriedLines, SweepRetry
from statemachine.commands.work import RetryWork
from statemachine.errors import Rejected

router = Router("work")
router.add_reads({"/sweeps": list_sweeps})

#: Checking the commands of one proposal blocks the other requests to this node.
LINES_PER_PROPOSAL = 500


@router.write
async def retry_failed_lines(call: RequestContext, body: SweepRetry) -> RetriedLines:
    names = await read_state(call, lambda state: list_failed_lines(state, body.work_type), LATEST)
    problems: list[str] = []
    for batch in batched(names, LINES_PER_PROPOSAL, strict=False):
        results = await propose(call, [RetryWork(name, body.reason) for name in batch])
        problems += [result.detail for result in results if isinstance(result, Rejected)]
    return RetriedLines(len(names) - len(problems), len(problems), problems[0] if problems else "")
