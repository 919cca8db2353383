"""The pipeline of feature level 4 in random histories: its commands, its invariants and the situations to reach."""

from __future__ import annotations

import random
from collections.abc import Iterator

from msgspec.structs import replace

from ringrift_cluster.controllers.work_items import add_upstream_inputs
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import PromoteModel, ReproduceModel
from statemachine.commands.work import PlaceWork
from statemachine.models.registry import UNGATED
from statemachine.schema.artifacts import RECORDS, TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.state import State
from statemachine.types import Evidence, Input, Output, Take
from statemachine.work.chains import NEXT_ITEM, TRAINING_ITEM
from tests.support.state_machine import TEMPLATE, add_work, change_setting, digest_of, join_node

CONFIG, NODE = "go7_2p", "trainer"
#: The kinds of the outputs of each work type.
OUTPUT_KINDS = {
    "shuffle": ("rows", "rows", "log"),
    "training": (TRAINING_STATE, "model", "log"),
    "quantize": ("model",),
    "pack": ("model",),
    "evaluation": ("games", RECORDS),
}
#: The situations that `reached_goals` detects.
GOALS = frozenset(
    f"pipeline {goal}"
    for goal in ("all outputs", "stage after training", "continued state", "evaluation records", "ungated promotion")
)


def pipeline_commands(state: State, rng: random.Random) -> Iterator[Command]:
    """Advance the pipeline by one step. The other generators also fail, stop and cancel its jobs and delete its files.

    Call this function for every entry, because a chain rarely finishes before its leases expire otherwise.
    """
    items = [row for row in state.work.values() if row.spec.config == CONFIG and row.status in OPEN_WORK]
    if not items and rng.random() < 0.1:
        yield from _queue_chain(state, rng)
    for row in items:
        if row.job:
            yield _result(state.jobs[row.job], rng)
        elif all(
            work in state.work and state.work[work].status is WorkStatus.COMPLETED for work in row.spec.depends_on
        ):
            yield from (join_node(NODE), PlaceWork(row.work, NODE, 1))
    if (candidates := queries.candidate_digests(state, CONFIG)) and rng.random() < 0.1:
        yield PromoteModel(CONFIG, candidates[0], queries.champion_digest(state, CONFIG), Evidence(UNGATED))
        yield ReproduceModel(candidates[0], f"repeat{rng.randrange(20)}", 1, candidate=rng.random() < 0.5)


def _queue_chain(state: State, rng: random.Random) -> Iterator[Command]:
    """Queue a shuffle, a training job with up to two later stages, and an evaluation. Item IDs are sometimes reused."""
    stage = Stage(TEMPLATE)
    gate = Gate(stage, promote=rng.choice(("always", "always", "test")))
    yield change_setting(f"config/{CONFIG}", GameConfig(stage, Selfplay(stage), Training(stage), gate))
    training = f"chain{rng.randrange(20)}"
    models = (state.models[digest] for _, digest in reversed(state.index.models.get(CONFIG, ())))
    previous = next((model for model in models if model.state in state.artifacts), None)
    inputs = (Input("init", previous.digest), Input("state", previous.state or "")) if previous else ()
    work_types = ("shuffle", "training", *("quantize", "pack")[rng.randrange(3) :])
    names = [training if work_type == "training" else f"{training}-{work_type}" for work_type in work_types]
    yield add_work(names[0], "shuffle", CONFIG, ttl_ms=30_000)
    for number in range(1, len(names)):
        params = {NEXT_ITEM: names[number + 1]} if number + 1 < len(names) else {}
        command = add_work(names[number], work_types[number], CONFIG, params=params, ttl_ms=30_000)
        if number == 1:
            command = replace(command, inputs=inputs)
        else:
            command = replace(command, params={**params, TRAINING_ITEM: training})
        selection = rng.choice(("*", "*", "*rows" if number == 1 else "*model"))
        yield add_upstream_inputs(command, Take("data", names[number - 1]), Take("data-", names[number - 1], selection))
    yield add_work(f"{training}-match", "evaluation", CONFIG, ttl_ms=30_000)


def _result(job: Job, rng: random.Random) -> CompleteJob:
    """Report a job's outputs. Some equal those of an earlier job, and some lack a required file."""
    origin = f"{job.work_type} {job.fence if rng.random() < 0.9 else 0}"
    outputs = (
        Output(f"{number}.bin", digest_of(f"{origin} {number}"), 10, kind, {"games": 2} if kind == "games" else {})
        for number, kind in enumerate(OUTPUT_KINDS.get(job.work_type, ()))
    )
    return CompleteJob(job.job, job.fence, outputs=tuple(output for output in outputs if rng.random() < 0.95))


def check_pipelines(state: State) -> None:
    """Check that chains pass on the right files, and that only their last stage creates a candidate."""
    for job in state.jobs.values():
        work = state.work[job.work]
        if job.config != CONFIG or work.status is not WorkStatus.COMPLETED or work.job != job.job:
            continue
        created = [row for o in job.outputs if (row := state.artifacts.get(o.digest)) and row.fence == job.fence]
        if job.work_type == "evaluation":
            assert all(row.kind != "games" for row in created), "evaluation games entered the training window"
        if NEXT_ITEM in work.spec.params:
            assert all(row.kind != "model" for row in created), "an unconverted model became a candidate"
    for work in state.work.values():
        taken = [state.artifacts.get(file.digest) for file in work.spec.inputs if file.name.startswith("data")]
        assert all(row.kind != TRAINING_STATE for row in taken if row), "a training state was passed on as data"
        assert len({file.name for file in work.spec.inputs}) == len(work.spec.inputs), "two inputs have one name"
    for _, digest in state.index.models.get(CONFIG, ()):
        model = state.models[digest]
        if model.status in (ModelStatus.CANDIDATE, ModelStatus.CHAMPION):
            assert state.artifacts[digest].kind == "model", "a model is not replicated like a model"
        assert model.state not in state.artifacts or state.artifacts[model.state or ""].kind == TRAINING_STATE


def reached_goals(state: State) -> set[str]:
    """Return the members of `GOALS` that a state shows."""
    models = [state.models[digest] for _, digest in state.index.models.get(CONFIG, ())]
    files = [state.artifacts[model.digest] for model in models if model.state and model.digest in state.artifacts]
    records = (state.artifacts[digest] for _, digest in state.index.artifacts.get((RECORDS, CONFIG), ()))
    items = (work for work in state.work.values() if work.spec.config == CONFIG)
    goals = {
        "all outputs": any(file.name.startswith("data-0001") for work in items for file in work.spec.inputs),
        "stage after training": any("-pack." in file.job for file in files),
        "continued state": any(state.derivations[model.digest].state for model in models),
        "evaluation records": any(file.counts.get("games") for file in records),
        "ungated promotion": any(model.evidence and model.evidence.kind == UNGATED for model in models),
    }
    return {f"pipeline {goal}" for goal, is_reached in goals.items() if is_reached}
