"""Describes the size of a config's network, and the progress of its growth."""

from __future__ import annotations

from ringrift_cluster.controllers.experiments.growth import find_running_attempt, list_equal_time_tests, plan_attempt
from ringrift_cluster.controllers.experiments.growth_rules import decide_growth, find_network_size
from ringrift_cluster.controllers.training.train import find_unfinished_training_item
from ringrift_cluster.protocol.configs import NetworkView
from statemachine import queries
from statemachine.conditions import Condition, Wait
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.state import State
from statemachine.tallies import total_games


def build_network_view(state: State, key: str) -> NetworkView | None:
    """Return the network of a config that has growth settings, or of a growth attempt."""
    config, branch = state.configs()[key], state.branches.get(key)
    if branch is not None:
        return NetworkView(branch.growth.larger.channels, branch.growth.larger.blocks) if branch.growth else None
    size = find_network_size(state, key)
    if config.network is None or size is None:
        return None
    if not config.grows:
        return NetworkView(size.channels, size.blocks, "off")
    attempt = find_running_attempt(state, key)
    if attempt is not None and attempt.growth:
        progress = f"{attempt.branch} ({attempt.growth.larger}): {describe_attempt_step(state, attempt)}"
        return NetworkView(size.channels, size.blocks, progress, attempt.branch)
    decision = decide_growth(state, key, config, config.network)
    return NetworkView(size.channels, size.blocks, decision.reason or "promotions have stalled; an attempt is starting")


def describe_attempt_step(state: State, attempt: Branch) -> str:
    """Say in a few words what a running growth attempt is doing."""
    decision = plan_attempt(state, attempt)
    if isinstance(decision, Condition) and decision.code is not Wait.WORK:
        return decision.cause
    model = state.models.get(queries.champion_digest(state, attempt.branch))
    if model is None:
        return "creating the larger network"
    if not model.generation or find_unfinished_training_item(state, attempt.branch):
        return "training the larger network"
    tests = list_equal_time_tests(state, model.digest)
    return f"equal-time test: {total_games(tests[-1].tally) if tests else 0:,} games"


def describe_attempt_outlook(state: State, attempt: Branch) -> str:
    """Say what happens next with a growth attempt, and how a user can intervene."""
    parent, name = attempt.spec.parent, attempt.spec.group
    if attempt.status is BranchStatus.RUNNING:
        return (
            f"Now: {describe_attempt_step(state, attempt)}. {parent} switches to this network if it wins at equal "
            f"thinking time. To end all attempts, run `ringrift-node configs set {parent} growth=off`."
        )
    if attempt.status is BranchStatus.TAKEN_OVER:
        return (
            f"{parent} has switched to this network: {attempt.reason}. To undo the switch, run "
            f"`ringrift-node branch rollback {parent} {name}`."
        )
    return (
        f"The attempt has ended: {attempt.reason}. `ringrift-node configs show {parent}` shows whether another follows."
    )
