"""Training: train a new model when enough new games are there.

It starts from the newest model that is not weaker than the champion. So gains that are too small to promote a model add
up, and a step back is not built on. The steps of a config, such as an export, are queued with the training, each as an
item that takes what the one before makes.

How much is learnt from which games follows rules that AlphaZero and KataGo published:

    window          KataGo's shifted power law: the window grows with the games played, ever more slowly
    steps           KataGo's token bucket: new games fill it, a training empties it, what overflows is not caught up on
    learning rate   a schedule over all games played, as AlphaZero's (`params_by_games`); the program itself warms up in
                    each training
"""

from __future__ import annotations

from msgspec import structs

from ringrift_cluster.controllers.evaluation.pairings import participant, record
from ringrift_cluster.controllers.training.promotion import untested_candidates
from ringrift_cluster.controllers.training.window import window_games
from ringrift_cluster.controllers.work_items import (
    STRANDED,
    failed_before,
    next_name,
    numbered,
    params_at,
    stranded,
    waited_for,
    work_item,
)
from statemachine import queries
from statemachine.artifacts.removals import training_chain
from statemachine.commands import FEATURE_LEVELS, Command
from statemachine.commands.work import AddWork, AddWork3, CancelWork
from statemachine.evaluation.validations import failed_validation
from statemachine.schema.figures import Totals
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Training
from statemachine.state import State
from statemachine.types import Input
from statemachine.work import availability
from statemachine.work.window import games_inputs, learnt_from, window

#: the most files that a command lists as inputs; `AddWork` allows 1,024 inputs
MAX_FILES = 1_000
#: the bucket holds the steps for so many times `games_between`, so that no huge training follows a late one
BUCKET = 4


def queue_training(state: State) -> list[Command]:
    """Queue one training at a time for each config, and none while too many candidates wait for their test."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        totals = learnt_from(state, key)
        if not config.enabled or totals is None:
            continue
        waiting = state.work.get(state.index.unique.get(f"training/{key}", ""))
        if waiting is not None:
            if waiting.work.startswith(f"training-{key}-"):
                commands += _give_up(state, waiting)
            continue
        if totals.new_games < config.training.games_between:
            continue
        if len(untested_candidates(state, key)) < config.training.max_candidates:
            commands += _train(state, key, config, totals)
    return commands


def _train(state: State, key: str, config: GameConfig, totals: Totals) -> list[Command]:
    """The steps of a config and the training after them; nothing when its files or its parent cannot be had."""
    rules = config.training
    name = _next_training(state, f"training-{key}-g{totals.generations + 1}")
    # Games may be there before the first model, as in a branch that makes other nets: training waits for it.
    if name is None or not (parent := _parent(state, key, config)):
        return []
    commands: list[AddWork] = []
    before = ""
    for step in config.steps:
        commands.append(work_item(f"{name}-{step.name}", step.name, key, step.stage, data_of=before))
        before = f"{name}-{step.name}"
    training = work_item(
        name,
        "training",
        key,
        rules.stage,
        params={"games_seen": str(totals.games), **schedule(rules, totals)},
        inputs=(Input(name="init", digest=parent),),
        unique=f"training/{key}",
        data_of=before,
    )
    first, *later = (*commands, training)
    reader = _with_window(state, first, window_games(rules, totals.games_behind))
    return [reader, *later] if reader is not None else []


def _with_window(state: State, item: AddWork, games: int) -> AddWork | None:
    """Return the item with the training window as its inputs, or None if no node can deliver any games."""
    files = window(state, item.config, games, there=True)
    if not files:
        return None
    if len(files) > MAX_FILES and state.cluster.feature_level >= FEATURE_LEVELS[AddWork3]:
        return AddWork3(**structs.asdict(item), window_games=games)
    inputs = games_inputs(state.artifacts, [file.digest for file in files[-MAX_FILES:]])
    return structs.replace(item, inputs=(*inputs, *item.inputs))


def _next_training(state: State, stem: str) -> str | None:
    """Return the name of the next training. The pause after a failure ends when one of its files has been removed."""
    earlier, (name,) = numbered(state, stem)
    if earlier and earlier[-1].status not in OPEN_WORK:
        files = (digest for item in training_chain(state, earlier[-1]) for digest in item.reads)
        if any(digest not in state.artifacts for digest in files):
            return name
    return next_name(state, stem)


def _give_up(state: State, training: Work) -> list[Command]:
    """Cancel a training, and the steps before it, when one of them can never run."""
    chain = [training, *waited_for(state, training)]
    reasons = (STRANDED if stranded(state, row) else failed_before(state, row) for row in chain)
    reason = next(filter(None, reasons), "")
    waiting = [row.work for row in chain if reason and row.status is WorkStatus.PENDING]
    return [CancelWork(work=name, reason=reason[:256]) for name in waiting]


def _parent(state: State, key: str, config: GameConfig) -> str:
    """The newest model that took half of the points from the champion or has not met it, or the champion itself.

    Where a node has none of these, the newest of all; an empty text if no model can be had.
    """
    champion = queries.champion(state, key)
    branch = state.branches.get(key)
    since = branch.since if branch is not None else 0
    there = [digest for digest in queries.models_there(state, key) if state.models[digest].seq > since]
    if champion and state.models[champion].config != key and not availability.unserved(state, champion):
        there.append(champion)  # a branch has that of its parent at first
    fit = (one for one in there if one == champion or not _is_weaker(state, key, config, one, champion))
    return next(fit, there[0] if there else "")


def _is_weaker(state: State, key: str, config: GameConfig, digest: str, champion: str) -> bool:
    row = state.models[digest]
    if row.status is ModelStatus.FORMER and row.seq > state.models[champion].seq:
        return True  # it was rolled back
    if row.evidence is not None and row.evidence.kind == "validation":
        return True
    won, games = record(state, key, participant(digest, config), participant(champion, config))
    if games:
        return won < games
    # One that lost to an earlier champion and has not met this one is no better, and one that failed may be no model.
    return row.status is ModelStatus.REJECTED or failed_validation(state, key, digest) is not None


def schedule(rules: Training, totals: Totals) -> dict[str, str]:
    """The parameters of a training that depend on the games played; they take precedence over those of the stage."""
    found = {}
    if rules.steps_per_thousand_games:
        new = min(totals.new_games, BUCKET * rules.games_between)
        found["steps"] = str(max(1, new * rules.steps_per_thousand_games // 1_000))
    return found | params_at(rules.params_by_games, totals.games_behind)
