"""Reverts of the fixes for the line of training, its checkpoints, pacing and growth."""

from __future__ import annotations

from ringrift_cluster.controllers import work_items
from statemachine.commands.orphans import Origin
from statemachine.jobs.checkpoint_fallback import Judgement
from statemachine.models.line_results import _add_steps
from statemachine.models.training_line import get_training_lines, starts_from_head
from statemachine.models.training_states import uses_training_state
from statemachine.state import State
from statemachine.txn import Txn
from tests.simulation.cluster.directed import (
    jobs,
    lines,
    networks,
    pacing,
    restores,
    training,
)
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

_LINE = "statemachine.models.training_line"
_RESULTS = "statemachine.models.line_results"
_CHANGES = "statemachine.models.line_changes"
_RECOVERY = "statemachine.models.line_recovery"
_STOPS = "executors.results.stopped_jobs"
#: Only an item that trains with state is cancelled if it does not start from the head.
_WITHOUT_CANCELLATION_OF_STATELESS_ITEMS = {
    f"{CONTROLLERS}.training.train.starts_from_head": (
        lambda state, item: not uses_training_state(state, item.spec.config) or starts_from_head(state, item)
    )
}
#: The rules of feature level 5, which infer the line of training from sequence numbers.
_INFERRED_LINES = {
    **{f"{module}.TRAINING_LINES": NEVER for module in (_LINE, _RESULTS, _CHANGES, _RECOVERY)},
    **_WITHOUT_CANCELLATION_OF_STATELESS_ITEMS,
}


def _has_reachable_copy(state: State, digest: str) -> bool:
    return work_items.is_available(state, digest)


def _add_steps_without_input_state(txn: Txn, key: str, models: list[str], state_digest: str) -> None:
    is_input = any(step.state == state_digest for step in get_training_lines(txn.state, key)[0])
    _add_steps(txn, key, models, "" if is_input else state_digest)


REVERTS = {
    "commands-starve-training": Revert(
        Rule.PACING, jobs.train_during_batch_of_commands, {"statemachine.work.command_runs.COMMAND_BATCHES": NEVER}
    ),
    "outage-restarts-training": Revert(
        Rule.TRAINING,
        training.switch_off_holder_of_newest_state,
        {f"{_LINE}._has_copy": _has_reachable_copy},
    ),
    "promoted-branch-is-not-trained": Revert(Rule.TRAINING, lines.promote_branch_during_training, _INFERRED_LINES),
    "manual-item-restarts-training": Revert(Rule.TRAINING, lines.add_training_item_by_hand, _INFERRED_LINES),
    "rollback-keeps-branch-state": Revert(
        Rule.TRAINING, lines.roll_back_branch_after_training, {f"{_CHANGES}.undo_branch_promotion": lambda *_: None}
    ),
    "stopped-job-restarts-training": Revert(
        Rule.TRAINING,
        training.stop_training_half_way,
        {f"{_RESULTS}._add_steps": _add_steps_without_input_state},
    ),
    "torn-model-is-published": Revert(
        Rule.STOPS, training.stop_training_during_save, {f"{_STOPS}.explain_unusable_result_file": lambda *_: ""}
    ),
    "partial-rule-publishes-torn-model": Revert(
        Rule.STOPS,
        training.stop_training_during_save,
        {f"{_STOPS}.select_partial_rules": lambda work, template, ended: template.outputs},
    ),
    "parent-overwrites-partial-branch": Revert(
        Rule.TRAINING, lines.promote_branch_with_partial_model, {f"{_LINE}.SHARED_STATE_LINES": NEVER}
    ),
    "restore-restarts-training": Revert(
        Rule.TRAINING,
        restores.restore_backup_without_newest_state,
        {
            "statemachine.models.training_states.explain_if_newer_states_may_exist": lambda state, key: None,
            f"{CONTROLLERS}.training.train.explain_if_newer_states_may_exist": lambda state, key: None,
            "ringrift_cluster.cli.commands.orphan_survey._build_orphan_provenance": lambda *arguments: Origin(),
        },
    ),
    "removed-node-restarts-training": Revert(
        Rule.TRAINING,
        training.switch_off_holder_of_newest_state,
        {"statemachine.nodes.membership.DEAD_NODE_RETENTION": NEVER},
    ),
    "torn-checkpoint-fails-item": Revert(
        Rule.CHECKPOINTS,
        training.tear_checkpoint,
        {"statemachine.jobs.checkpoint_fallback.judge_program_failure": lambda *arguments: Judgement()},
    ),
    "torn-checkpoint-displaces-complete": Revert(
        Rule.CHECKPOINTS,
        training.tear_checkpoint,
        {"statemachine.artifacts.checkpoint_needs.CHECKPOINT_FALLBACK": NEVER},
    ),
    "cancelled-job-loses-checkpoint": Revert(
        Rule.CHECKPOINTS,
        training.cancel_training_after_checkpoint,
        {"statemachine.jobs.checkpoint_reports.CHECKPOINTS_AFTER_CANCELLATION": NEVER},
    ),
    "experiment-ignores-outside-changes": Revert(
        Rule.VERDICTS,
        lines.promote_sibling_during_experiment,
        {"statemachine.cluster.outside_changes.OUTSIDE_CHANGES": NEVER},
    ),
    "growth-without-stall": Revert(
        Rule.GROWTH,
        networks.stall_until_growth_starts,
        {f"{CONTROLLERS}.experiments.growth_rules._explain_missing_stall": lambda *_: ""},
    ),
    "growth-without-backoff": Revert(
        Rule.GROWTH,
        networks.cancel_growth_attempt,
        {f"{CONTROLLERS}.experiments.growth_rules._explain_backoff": lambda *_: ""},
    ),
    "rollback-keeps-larger-network": Revert(
        Rule.GROWTH,
        networks.roll_back_switch_during_training,
        {
            f"{_RESULTS}.reject_candidate": lambda *_: None,
            f"{_CHANGES}.reject_candidate": lambda *_: None,
            **_WITHOUT_CANCELLATION_OF_STATELESS_ITEMS,
        },
        other_rules=(Rule.TRAINING,),
    ),
    "equal-time-games-are-rated": Revert(
        Rule.GROWTH,
        networks.switch_to_larger_network,
        {"statemachine.evaluation.elo.is_equal_time_pairing": lambda *_: False},
    ),
    "new-machines-stay-idle": Revert(
        Rule.PACING, pacing.add_machines, {f"{CONTROLLERS}.training.selfplay.fills_cluster": lambda state, key: False}
    ),
    "collapsed-model-keeps-playing": Revert(
        Rule.PACING,
        pacing.collapse_training,
        {
            f"{CONTROLLERS}.training.selfplay_model.is_selfplay_limited_to_champion": lambda *_: False,
            f"{CONTROLLERS}.training.selfplay_model.has_collapsed": lambda *_: False,
        },
    ),
    "collapsed-games-are-trained-on": Revert(
        Rule.PACING, pacing.collapse_training, {"statemachine.work.window.is_unfit_for_training": lambda *_: False}
    ),
}
