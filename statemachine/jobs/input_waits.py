"""Jobs that wait for files: which files they lack, the progress of the transfers, and whose fault a failure is.

A report of progress restarts the time within which a job must start, so a job waits as long as its transfer advances.
"""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.artifacts.result_copies import get_store_node
from statemachine.commands.jobs import ReportInputTransfer
from statemachine.feature_levels import INPUT_WAITS, OLDER_CHECKPOINT_WAITS
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Actual, Desired, InputTransfer, Job
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import checkpoints
from statemachine.work.gang_members import list_gang_members
from statemachine.work.window import all_item_inputs

_UNSTARTED = frozenset({Actual.PENDING, Actual.STARTING})


def is_preparing(job: Job) -> bool:
    """Return whether an agent is to start a job, and has not done so yet."""
    return job.actual in _UNSTARTED and job.desired is Desired.RUN and not job.claim


def iter_missing_files(state: State, job: Job) -> Iterator[Artifact]:
    """Yield the inputs, the checkpoint and the code of a job that other holders have, but its node does not."""
    item = state.work[job.work]
    digests = [file.digest for file in all_item_inputs(state.artifacts, item)]
    if checkpoint := checkpoints.latest_checkpoint(state, item):
        digests.append(checkpoint.digest)
    digests.append(job.version or "")
    store_node = get_store_node(state, job)
    for row in filter(None, map(state.artifacts.get, digests)):
        if row.holders and store_node not in row.holders:
            yield row


def may_be_delayed_by_another_node(txn: Txn, job: Job) -> bool:
    """Return whether another node's link may have kept a job from starting, so that its own node is not to blame."""
    return bool(_list_files_behind_other_links(txn, job))


def may_lack_code_because_of_another_node(txn: Txn, job: Job) -> bool:
    """Return whether an agent may have released a job because another node did not deliver the job's code."""
    return job.version in _list_files_behind_other_links(txn, job)


def _list_files_behind_other_links(txn: Txn, job: Job) -> list[str]:
    """Every node must be able to reach the voters, so a missing file that a live voter holds is no excuse."""
    if not txn.cluster.supports(INPUT_WAITS) or job.started_at_ms or job.claim:
        return []
    state = txn.state
    live_voters = {name for name in state.index.voter_peers if state.peers[name].status is PeerStatus.ALIVE}
    files = list(iter_missing_files(state, job))
    if txn.cluster.supports(OLDER_CHECKPOINT_WAITS) and any(row.kind == checkpoints.KIND for row in files):
        # The agent may have turned to an older checkpoint before the newest one reached a voter.
        retained = checkpoints.retained_checkpoints(state, state.work[job.work])
        files += [row for row in retained if row.holders and job.peer not in row.holders]
    return [row.digest for row in files if live_voters.isdisjoint(row.holders)]


@handles(ReportInputTransfer)
def record_input_transfer(txn: Txn, cmd: ReportInputTransfer) -> None:
    """Record the progress in each job that is still preparing, and in the members of its gang, which wait with it."""
    row = txn.artifacts.require(cmd.digest)
    transfer = InputTransfer(cmd.digest, cmd.source, cmd.target, cmd.done_bytes, txn.now_ms)
    for job in filter(None, map(txn.jobs.get, cmd.jobs)):
        if cmd.by != job.peer and cmd.by not in row.holders:
            continue
        for member in filter(is_preparing, list_gang_members(txn.jobs.rows, job)):
            txn.jobs.change(member.job, input_transfer=transfer)
