"""Network growth: the start of an attempt to train a larger network, and the switch to that network.

An attempt is a branch without overrides, so the switch changes only the parent's champion and none of its settings.
"""

from __future__ import annotations

from statemachine.commands.branches import BranchSpec, StartBranches, TakeOverBranch
from statemachine.commands.growth import StartGrowth, SwitchNetwork
from statemachine.errors import Code, Refused
from statemachine.evaluation.equal_time import is_equal_time_test
from statemachine.evaluation.reviews import get_review
from statemachine.experiments import branches
from statemachine.models.networks import list_growth_attempts
from statemachine.models.registry import participant_model_digest
from statemachine.schema.branches import BranchStatus
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.tallies import wins_draws_losses
from statemachine.transitions import handles
from statemachine.txn import Txn


def _require_growing_config(txn: Txn, key: str, champion: str) -> None:
    """Refuse a decision that the leader made before the config was changed or got a new champion."""
    config = txn.state.config(key)
    if config is None or not config.enabled or not config.grows:
        raise Refused(Code.CONFLICT, f"the network of {key} cannot grow: the config is paused, or its growth is off")
    if txn.state.index.champions.get(key) != champion:
        raise Refused(Code.CONFLICT, f"model {champion[:12]} is no longer the champion of {key}")


@handles(StartGrowth)
def start_growth_attempt(txn: Txn, cmd: StartGrowth) -> str:
    _require_growing_config(txn, cmd.parent, cmd.champion)
    for attempt in list_growth_attempts(txn.state, cmd.parent):
        if attempt.status is BranchStatus.RUNNING or attempt.branch == cmd.branch:
            raise Refused(Code.CONFLICT, f"{cmd.parent} already has the growth attempt {attempt.branch}")
    group = cmd.branch.rpartition(".")[2]
    spec = BranchSpec(cmd.branch, cmd.parent, group, machine_ms=cmd.machine_ms, anew=True)
    if cmd.branch in txn.branches.rows:
        raise Refused(Code.CONFLICT, f"branch {cmd.branch!r} already exists; choose another name")
    branches.start_branches(txn, StartBranches((spec,)))
    txn.branches.change(cmd.branch, growth=cmd.step)
    txn.emit("NetworkGrowthStarted", cmd.branch, config=cmd.parent, network=str(cmd.step.larger))
    return cmd.branch


@handles(SwitchNetwork)
def switch_to_larger_network(txn: Txn, cmd: SwitchNetwork) -> dict[str, object]:
    test = txn.gauntlets.require(cmd.gauntlet)
    review = get_review(test)
    is_in_doubt = review.needs_recheck or review.is_status_withdrawn
    if not is_equal_time_test(txn.state, test) or test.status is not GauntletStatus.ACCEPTED or is_in_doubt:
        raise Refused(Code.EVIDENCE, f"gauntlet {cmd.gauntlet!r} has not accepted a larger network at equal time")
    attempt, model = txn.branches.require(test.spec.config), test.spec.candidate
    if attempt.status is not BranchStatus.RUNNING or txn.state.index.champions.get(attempt.branch) != model:
        raise Refused(Code.CONFLICT, f"{attempt.branch} has ended, or has a newer model than {model[:12]}")
    _require_growing_config(txn, attempt.spec.parent, participant_model_digest(test.spec.opponent))
    txn.models.change(model, evidence=test.evidence)
    won, drawn, lost = wins_draws_losses(test.tally)
    reason = f"the larger network scored +{won} ={drawn} -{lost} at equal thinking time"
    return branches.apply_branch_to_parent(txn, TakeOverBranch(attempt.branch, reason, by="growth"))
