"""Gives a config and its running branches equal machine time, counted from the start of each branch.

Recent usage cannot do that: a new branch has none, and its parent's usage includes the matches of the whole family. So
the family's recent usage is divided anew, and a member carries more of it the further it is ahead. The sum stays the
same, so that other configs neither gain nor lose.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from ringrift_cluster.scheduler.critical_path import CriticalPathRank
from statemachine.schema.branches import Branch
from statemachine.schema.work import Work
from statemachine.state import State


def compute_leads(
    state: State, parent: str, shares: Mapping[str, float], get_running_ms: Callable[[str], float]
) -> dict[str, float]:
    """Return how far each config in `shares` is ahead of the family's mean, in machine time per unit of share."""

    def measure_since_start(key: str, branch: Branch) -> float:
        totals = state.totals.get(key)
        finished_ms = totals.spent.machine_ms if totals and totals.spent else 0
        return (finished_ms + get_running_ms(key) - branch.start.machine_ms) / shares[key]

    leads = {parent: 0.0}
    for key in shares:
        if branch := state.branches.get(key):
            leads[key] = measure_since_start(key, branch) - measure_since_start(parent, branch)
    mean_lead = sum(lead * shares[key] for key, lead in leads.items()) / sum(shares.values())
    return {key: lead - mean_lead for key, lead in leads.items()}


def divide_usage(usage_ms: float, shares: Mapping[str, float], leads: Mapping[str, float]) -> dict[str, float]:
    """Divide a family's usage by share, and move the lead of each member from the others to that member."""
    fair_usage_ms = usage_ms / sum(shares.values())
    parts = {key: share * max(fair_usage_ms + leads[key], 0) for key, share in shares.items()}
    scale = usage_ms / (sum(parts.values()) or 1)
    return {key: part * scale for key, part in parts.items()}


def adjust_rank_for_lead(state: State, item: Work, rank: CriticalPathRank, lead: float) -> CriticalPathRank:
    """Let the work of a run that is behind precede the self-play of a run that is ahead."""
    if lead > 0 and item.spec.work_type == "selfplay":
        return CriticalPathRank.NOTHING
    # In lockstep, a run plays no games until its gating test ends, and evaluations are often over their share.
    if lead < 0 and item.spec.gauntlet in state.gauntlets:
        return min(rank, CriticalPathRank.MODEL)
    return rank
