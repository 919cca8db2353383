"""Faults: what the leader does about jobs that hang and about nodes that are held back after failures."""

from __future__ import annotations

from collections import defaultdict
from itertools import islice

from statemachine.commands import Command
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer
from statemachine.jobs import hung_jobs, quarantine
from statemachine.schema.jobs import Actual, Desired
from statemachine.schema.peers import Peer
from statemachine.state import State

#: jobs stopped in one pass
MAX_STOPPED = 64
#: jobs looked at in one pass, about, and how long a part of the nodes has its turn
MAX_LOOKED = 10_000
TURN_MS = 10_000


def stop_hung_jobs(state: State) -> list[Command]:
    """Stop running jobs that have made no progress for much longer than is usual for their kind.

    The evidence is the reason, and they fail with the class `hung`.
    """
    commands: list[Command] = []
    # Of very many jobs each pass looks at a part: one that hangs does so for long.
    parts = 1 + state.index.live_total // MAX_LOOKED
    turn = state.now_ms // TURN_MS % parts
    for held in islice(state.index.live_jobs.values(), turn, None, parts):
        for name in held:
            job = state.jobs[name]
            if job.actual is not Actual.RUNNING or job.desired is not Desired.RUN:
                continue
            if evidence := hung_jobs.hang_evidence(state, job):
                commands.append(StopJob(job.job, job.fence, evidence, "hung"))
            if len(commands) >= MAX_STOPPED:
                return commands
    return commands


def release_held_nodes(state: State) -> list[Command]:
    """End the holds of a kind of nodes (with GPUs, or without) if more than half of it is held back.

    Work that fails on most nodes is not the fault of the nodes, and all other work would wait for them. From feature
    level 2 on the state machine itself holds back at most half of the nodes of a kind.
    """
    if state.cluster.feature_level >= quarantine.COMPARE_ALL_LEVEL:
        return []
    kinds: dict[str, list[Peer]] = defaultdict(list)
    for peer in state.peers.values():
        if kind := quarantine.hardware_class(peer):
            kinds[kind].append(peer)
    commands: list[Command] = []
    for peers in kinds.values():
        held = [peer.peer for peer in peers if peer.held_until_ms]
        if 2 * len(held) > len(peers):
            commands += [DrainPeer(name, False, "most nodes of its sort were held back") for name in held]
    return commands
