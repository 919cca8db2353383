"""Queues a training job when enough new games have been played.

The job starts from the config's head (see `statemachine.models.training_line`). The stages before and after training
are queued with the training job, and each stage reads the outputs of the previous one.

The training schedule follows the published methods of AlphaZero and KataGo:

- Training window: KataGo's shifted power law, which grows sublinearly with the number of games played.

- Optimizer steps: KataGo's token bucket. New games fill the bucket, a training job empties it, and any overflow is
  discarded.

- Learning rate: a schedule over the total number of games (`params_by_games`), as in AlphaZero. The training program
  performs its own warm-up in each job.
"""

from __future__ import annotations

import math
from itertools import zip_longest

from msgspec import structs

from executors.jobs import stage_inputs, templates
from executors.text.plurals import format_count
from ringrift_cluster.controllers.config_advice import describe_champion_replacement
from ringrift_cluster.controllers.obstacles import (
    NO_FIRST_MODEL,
    Decision,
    find_disabled_controller,
    find_generation_limit,
    get_commands,
)
from ringrift_cluster.controllers.training import failed_generations, imported_games
from ringrift_cluster.controllers.training.excluded_games import cancel_training_on_excluded_games
from ringrift_cluster.controllers.training.lost_inputs import cancel_chain_with_lost_inputs
from ringrift_cluster.controllers.training.promotion import list_untested_candidates
from ringrift_cluster.controllers.work_items import (
    build_stage_item,
    build_training_series,
    build_wait_for_item,
    choose_next_item_name,
    count_items_of_series,
    describe_failed_dependency,
    find_queue_obstacle,
    get_next_generation,
    get_params_scheduled_at_game_count,
    have_settings_changed_since,
    list_numbered_items_and_next_names,
    list_transitive_dependencies,
    was_chain_cancelled_for_lost_input,
)
from ringrift_cluster.scheduler.second_opinions import is_gate_stalled
from statemachine import generated_ids
from statemachine.accounting.omitted_games import find_trial_omission
from statemachine.accounting.program_limits import STEPS, WINDOW_GAMES, find_size_limit, get_program_limits
from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands import Command
from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.commands.work import AddWork, AddWork4, CancelWork
from statemachine.conditions import Condition, Wait
from statemachine.models.training_line import find_head, starts_from_head
from statemachine.models.training_states import (
    explain_if_newer_states_may_exist,
    find_reason_training_must_wait,
    uses_training_state,
)
from statemachine.origins import add_item_origin, build_pipeline_origin, get_item_origin, has_purpose
from statemachine.reasons import add_reason_code, get_item_reason_code
from statemachine.schema.artifacts import Artifact
from statemachine.schema.figures import Totals
from statemachine.schema.training_lines import LineStep
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.state import State
from statemachine.types import Input, ReasonCode, Take
from statemachine.work import chains
from statemachine.work.window import build_numbered_game_file_inputs, select_training_window, totals_with_shared_games
from statemachine.work.window_size import count_games_of_generation, count_window_games, read_trainer_limits

OUTDATED_STATE_REASON = "it might not start from the newest training state"
OUTDATED_MODEL_REASON = "training now continues from another model"


def queue_training(state: State) -> list[Command]:
    """Queue one training job at a time per config. In lockstep, training waits for the gate, unless that is stalled."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        if not config.enabled:
            continue
        if current_item := find_unfinished_training_item(state, key):
            commands += repair_unfinished_training(state, config, current_item)
        commands += get_commands(plan_training(state, key, config))
    return commands


def plan_training(state: State, key: str, config: GameConfig) -> Decision:
    """Return the items of a config's next training job and of its other stages."""
    if current_item := find_unfinished_training_item(state, key):
        return build_wait_for_item(current_item)
    if obstacle := find_generation_limit(state, key) or find_disabled_controller(state, "training"):
        return obstacle
    totals = totals_with_shared_games(state, key) or Totals(key)
    if obstacle := failed_generations.find_delay_after_refused_models(state, key, config):
        return obstacle
    lack_of_games = _find_lack_of_games(state, key, config, totals)
    if lack_of_games and config.selfplay.ahead_games and failed_generations.is_export_failing(state, key):
        # Self-play waits for a model, so the missing games will not come.
        return failed_generations.plan_export_retry(state, key) or build_training_items(state, key, config, totals)
    if obstacle := lack_of_games or _find_wait_for_gate(state, key, config):
        # A fault outlasts a routine wait, so a person should learn of it now.
        name = _choose_next_training_item_id(state, key)
        return name if isinstance(name, Condition) else obstacle
    return build_training_items(state, key, config, totals)


def _find_lack_of_games(state: State, key: str, config: GameConfig, totals: Totals) -> Condition | None:
    missing_games = config.training.games_between - totals.untrained_game_count
    if missing_games <= 0 or imported_games.is_starting_from_imports(state, key, totals):
        return None
    cause = f"waiting for {format_count(missing_games, 'more game')}"
    items, _ = list_numbered_items_and_next_names(state, build_training_series(state, key))
    if _was_last_result_lost(state, key):
        return None
    if items and get_item_reason_code(items[-1]) is ReasonCode.UNCHANGED_MODEL:
        if have_settings_changed_since(state, items[-1]):
            return None  # The same games may produce a new model now.
        cause += f", or for a change of the config; in {items[-1].work}, {items[-1].reason}"
    return Condition(Wait.STAGE, cause, subject="selfplay")


def _was_last_result_lost(state: State, key: str) -> bool:
    """Return whether the outputs of the last training job were lost before a later stage turned them into a model."""
    items, _ = list_numbered_items_and_next_names(state, build_training_series(state, key))
    completed_items = [item for item in items if item.status is WorkStatus.COMPLETED]
    return bool(completed_items) and was_chain_cancelled_for_lost_input(state, completed_items[-1])


def _find_wait_for_gate(state: State, key: str, config: GameConfig) -> Condition | None:
    if imported_games.waits_for_baseline_check(state, key, config):
        return Condition(Wait.TURN, "the baseline check of the newest model starts first")
    if config.training.is_independent:
        return None
    candidate_count = len(list_untested_candidates(state, key))
    if candidate_count < config.training.max_candidates or is_gate_stalled(state, key):
        return None
    cause = f"waiting for the gating decision on {format_count(candidate_count, 'candidate model')}"
    return Condition(Wait.STAGE, cause, subject="evaluation")


def find_unfinished_training_item(state: State, key: str) -> Work | None:
    """Return a config's unfinished training item or, after it, the item of the last stage that follows it."""
    names = (
        generated_ids.build_unique_name(role, key) for role in (generated_ids.TRAINING, generated_ids.AFTER_TRAINING)
    )
    return next((state.work[state.index.unique[name]] for name in names if name in state.index.unique), None)


def repair_unfinished_training(state: State, config: GameConfig, item: Work) -> list[Command]:
    """Cancel a training item of the pipeline that cannot or must not run, or queue its missing later stages."""
    if not has_purpose(item, Purpose.TRAINING):
        return []
    return (
        _cancel_training_if_blocked(state, item)
        or _cancel_training_if_outdated(state, item)
        or cancel_training_on_excluded_games(state, item)
        or failed_generations.cancel_oversized_training(state, item)
        or _build_missing_post_training_items(state, config, item)
    )


def _build_missing_post_training_items(state: State, config: GameConfig, training: Work) -> list[Command]:
    """Return the items after training that a leader failed to queue before it lost its leadership."""
    if training.spec.work_type != "training" or not chains.has_later_stage(state, training):
        return []
    last_queued_item = chains.list_item_and_later_stages(state, training)[-1]
    if chains.NEXT_ITEM not in last_queued_item.spec.params:
        return []
    later_items = _build_items_after_training(state, config, training.spec, get_item_origin(training))
    return [item for item in later_items if item.work not in state.work]


def build_training_items(state: State, key: str, config: GameConfig, totals: Totals) -> Decision:
    """Build the items of a training job that is due, and of its other stages."""
    settings = config.training
    series = build_training_series(state, key)
    name = _choose_next_training_item_id(state, key)
    if isinstance(name, Condition):
        return name
    head = find_head(state, key)
    if head is None and key in state.index.champions:
        remedy = f"start a node that has one, or {describe_champion_replacement(state, key)}"
        return Condition(Wait.PERSON, "no reachable node has a model from which training can continue", remedy)
    if head is None:
        # Games can exist before the first model, such as in a branch with a new architecture.
        return NO_FIRST_MODEL
    import_generation = imported_games.plan_import_generation(state, key, config, totals)
    if import_generation is not None:
        totals = import_generation.totals

    progress_params = {
        "games_seen": str(totals.games),
        "positions_seen": str(totals.positions + (totals.positions_before or 0)),
    }
    number, generation = count_items_of_series(state, series), get_next_generation(state, key)
    origin = build_pipeline_origin(Purpose.TRAINING, group=name, number=number, generation=generation)
    items: list[AddWork4] = []
    for step in config.steps:
        takes = _select_upstream_outputs(state, items[-1], step.stage) if items else []
        params = _select_params_used_by_stage(state, step.stage, progress_params)
        step_id = _choose_earlier_stage_id(state, name, step.name)
        item = build_stage_item(step_id, step.name, key, step.stage, params=params, takes=takes)
        items.append(add_item_origin(item, structs.replace(origin, stage=step.name)))

    params = {"games_seen": progress_params["games_seen"]}
    params |= _select_params_used_by_stage(state, settings.stage, progress_params)
    if config.after_training:
        params[chains.NEXT_ITEM] = _choose_later_stage_id(state, name, config.after_training[0].name)
    if not head.state:
        # The games of a job without a model count as trained, but without a state, nothing remains of its steps.
        totals = structs.replace(
            totals, games_at_training=totals.games_at_training - _count_games_to_repeat(state, key, config)
        )
    params |= compute_scheduled_training_params(config, totals, _count_max_new_games(state, key, config))
    if steps_limit := find_size_limit(state, key, STEPS):
        params[STEPS] = str(min(int(params[STEPS]), steps_limit.size))
    training = build_stage_item(
        name,
        "training",
        key,
        settings.stage,
        params=params,
        inputs=_build_head_inputs(head),
        unique=generated_ids.build_unique_name(generated_ids.TRAINING, key),
        takes=_select_upstream_outputs(state, items[-1], settings.stage) if items else [],
    )
    items.append(add_item_origin(training, origin))
    items += _build_items_after_training(state, config, training, origin)

    for item in items:
        if obstacle := find_queue_obstacle(state, key, item.work_type, config.stages[item.work_type]):
            return obstacle
    if import_generation is not None:
        return [_attach_game_files(state, items[0], import_generation.files), *items[1:]]
    first_item = _attach_training_window(state, items[0], count_window_games(state, key, config, totals))
    if first_item is None:
        return Condition(Wait.STAGE, "no reachable node has games to train on", subject="selfplay")
    return [first_item, *items[1:]]


def _count_games_to_repeat(state: State, key: str, config: GameConfig) -> int:
    if failed_generations.is_export_failing(state, key):
        return get_program_limits(state, key).games_without_model
    return config.training.games_between if _was_last_result_lost(state, key) else 0


def _count_max_new_games(state: State, key: str, config: GameConfig) -> float:
    """Steps for games that the trainer cannot read would lengthen the job, and so enlarge the next generation."""
    if find_trial_omission(state, key):
        return config.training.games_between
    if not config.training.is_independent:
        return math.inf
    games = read_trainer_limits(state, key, config).count_games(config.training.steps_per_thousand_games / 1_000)
    return max(games, state.stored_configs[key].training.games_between)


def _build_head_inputs(head: LineStep) -> tuple[Input, ...]:
    model = Input(name="init", digest=head.model)
    return (model, Input(name="state", digest=head.state)) if head.state else (model,)


def choose_stage_id(state: State, training: str, stage: str) -> str:
    """Return the ID of a stage before or after a training item."""
    return generated_ids.skip_taken_id(generated_ids.build_stage_id(training, stage), state.work)


def _choose_earlier_stage_id(state: State, training: str, stage: str) -> str:
    """Keep a stage that a previous leader has queued, but not the unsuccessful stage of an expired training item."""
    name = choose_stage_id(state, training, stage)
    while name in state.work and state.work[name].status in (WorkStatus.FAILED, WorkStatus.CANCELLED):
        name = generated_ids.skip_taken_id(f"{name}_1", state.work)
    return name


def _choose_later_stage_id(state: State, training: str, stage: str) -> str:
    """The ID of an expired training item is used again, although the later stages of that item may still exist."""
    training_seq = state.work[training].seq if training in state.work else math.inf
    name = choose_stage_id(state, training, stage)
    while name in state.work and state.work[name].seq < training_seq:
        name = generated_ids.skip_taken_id(f"{name}_1", state.work)
    return name


def _build_items_after_training(
    state: State, config: GameConfig, training: AddWork, origin: RowOrigin
) -> list[AddWork4]:
    """Build the work items of the stages that turn a training item's outputs into the model."""
    names = [_choose_later_stage_id(state, training.work, step.name) for step in config.after_training]
    items = []
    previous_item = training
    for step, name, next_name in zip_longest(config.after_training, names, names[1:]):
        params = {chains.TRAINING_ITEM: training.work}
        unique = ""
        if next_name:
            params[chains.NEXT_ITEM] = next_name
        else:
            unique = generated_ids.build_unique_name(generated_ids.AFTER_TRAINING, training.config)
        takes = _select_upstream_outputs(state, previous_item, step.stage)
        item = build_stage_item(name, step.name, training.config, step.stage, params=params, unique=unique, takes=takes)
        items.append(add_item_origin(item, structs.replace(origin, stage=step.name)))
        previous_item = item
    return items


def _select_upstream_outputs(state: State, previous: AddWork, stage: Stage) -> list[Take]:
    """Return the outputs of the previous item that a stage reads."""
    template, producer = state.template(stage.template), state.template(previous.template)
    if template is None or producer is None:
        return [Take(stage_inputs.DATA, previous.work)]
    return stage_inputs.select_previous_stage_outputs(template, stage.params, previous.work, producer)


def _select_params_used_by_stage(state: State, stage: Stage, offered: dict[str, str]) -> dict[str, str]:
    """Return the offered parameters that a stage's command uses and that the stage does not set itself."""
    template = state.template(stage.template)
    if template is None:
        return {}
    used_names = templates.used_parameter_names(template) - set(stage.params)
    return {name: value for name, value in offered.items() if name in used_names}


def _attach_training_window(state: State, item: AddWork4, games: int) -> AddWork | None:
    """Return the work item with the training window as its inputs, or None if no node can serve any game files."""
    files = select_training_window(state, item.config, games, only_available=True)
    if not files:
        return None
    if limit := find_size_limit(state, item.config, WINDOW_GAMES):
        # Rounding up to whole files would exceed the size that has worked.
        files = select_training_window(state, item.config, games, only_available=True, max_games=limit.size) or files
        games = max(sum(file.counts.get("games", 0) for file in files), 1)
        if files != select_training_window(state, item.config, games, only_available=True):
            # A window that is given by its size would include the oversized file that this selection omits.
            return _attach_game_files(state, item, files)
    if len(files) > imported_games.MAX_FILES:
        return structs.replace(item, window_games=games)
    return _attach_game_files(state, item, imported_games.add_fading_imports(state, item.config, files, games))


def _attach_game_files(state: State, item: AddWork, files: list[Artifact]) -> AddWork:
    newest_digests = [file.digest for file in files[-imported_games.MAX_FILES :]]
    inputs = build_numbered_game_file_inputs(state.artifacts, newest_digests)
    return structs.replace(item, inputs=(*inputs, *item.inputs))


def _choose_next_training_item_id(state: State, key: str) -> str | Condition:
    """Return the name of the next training item, unless the item must wait for its state or after a failure.

    The delay after a failure is skipped if the next item is smaller, or an input of the failed item has been removed.
    """
    if wait := find_reason_training_must_wait(state, key):
        return wait
    series = build_training_series(state, key)
    earlier_items, (name,) = list_numbered_items_and_next_names(state, series)
    if earlier_items and earlier_items[-1].status not in OPEN_WORK:
        if failed_generations.has_lowered_size(state, earlier_items[-1]):
            return name
        for item in list_training_and_preprocessing_items(state, earlier_items[-1]):
            if any(digest not in state.artifacts for digest in item.reads):
                return name
    return choose_next_item_name(state, series)


def _cancel_training_if_blocked(state: State, training: Work) -> list[Command]:
    """Cancel a training item and its preprocessing items if any of them cannot run."""
    chain = [training, *list_transitive_dependencies(state, training)]
    if cancellations := cancel_chain_with_lost_inputs(state, chain):
        return cancellations
    pending_items = [link for link in chain if link.status is WorkStatus.PENDING]
    for item in chain:
        if reason := describe_failed_dependency(state, item):
            return [CancelWork(work=link.work, reason=reason[:256]) for link in pending_items]
    return []


def _cancel_training_if_outdated(state: State, training: Work) -> list[Command]:
    """Cancel a training item, even a running one, that does not start from the head.

    The head may have moved because a node has returned or the champion has changed. The item may also be an old one
    that was restored from a backup or retried by an operator.
    """
    key = training.spec.config
    if training.spec.work_type != "training":
        return []
    if uses_training_state(state, key):
        is_outdated = explain_if_newer_states_may_exist(state, key) is not None or not starts_from_head(state, training)
        reason = OUTDATED_STATE_REASON
    else:
        is_outdated = not starts_from_head(state, training)
        reason = OUTDATED_MODEL_REASON
    if not is_outdated:
        return []
    unfinished = (item for item in list_training_and_preprocessing_items(state, training) if item.status in OPEN_WORK)
    cancellations = (CancelWork(work=item.work, reason=reason) for item in unfinished)
    return [add_reason_code(command, ReasonCode.OUTDATED_INPUT) for command in cancellations]


def compute_scheduled_training_params(
    config: GameConfig, totals: Totals, max_games: float = math.inf
) -> dict[str, str]:
    """Return the training parameters that depend on the number of games played and override the stage's values."""
    rules, params = config.training, {}
    if rules.steps_per_thousand_games:
        new_games = int(min(count_games_of_generation(config, totals), max_games))
        params["steps"] = str(max(1, new_games * rules.steps_per_thousand_games // 1_000))
    return params | get_params_scheduled_at_game_count(rules.params_by_games, totals.champion_game_count)
