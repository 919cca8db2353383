"""Model lineage: the code, parameters, games and machine time that were used to train each model.

Work items, jobs and artifacts are eventually deleted, so each model has a permanent lineage row. The row stores totals
for the training window instead of its files, which may number in the thousands.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import UNSET

from statemachine.accounting import costs, speeds
from statemachine.feature_levels import MODEL_LINEAGE, TRAINING_STATES
from statemachine.schema.artifacts import TRAINING_STATE, Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.models import Derivation, Model, Source, Window
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work import chains, gang_members, project_versions

#: Maximum number of source models, and of code versions, listed for a training window.
MAX_SOURCES = 20
OTHERS = "others"
#: Maximum stored length of a parameter value, in characters.
MAX_PARAM_CHARS = 200
#: Maximum number of work items followed when tracing a training job's inputs back to the games.
MAX_STEPS = 16


def record_lineage(txn: Txn, digest: str, work: Work, job: Job) -> None:
    """Store the lineage of a model that a job has produced."""
    if txn.cluster.supports(MODEL_LINEAGE) and digest not in txn.derivations.rows:
        txn.derivations.put(digest, build_lineage_record(txn.state, work, job, digest))


def get_model_lineage(state: State, digest: str) -> Derivation | None:
    """Return a model's lineage. If none is stored, derive it from the model's work item if that still exists."""
    if (stored := state.derivations.get(digest)) is not None:
        return stored
    producer = find_training_job_of_model(state, state.models[digest])
    return build_lineage_record(state, *producer, digest) if producer is not None else None


def get_training_state_digest(state: State, model: Model) -> str:
    """Return the digest of a model's state, or "". A stopped job leaves none, so its model inherits the input state."""
    if model.state:
        return model.state
    derivation = state.derivations.get(model.digest)
    if derivation is None:
        return ""
    return derivation.state or ""


def find_training_job_of_model(state: State, model: Model) -> tuple[Work, Job] | None:
    """Return the work item and job that produced a model, or None if they were deleted or the model was imported."""
    return next(iter(find_jobs_that_produced_model(state, model)), None)


def find_jobs_that_produced_model(state: State, model: Model) -> list[tuple[Work, Job]]:
    """Return a model's training item and the stages after it, with their jobs. Return [] if any has been deleted."""
    work = state.work.get(model.work)
    if work is None:
        return []
    chain = chains.list_item_and_later_stages(state, work)
    if not all(item.job in state.jobs for item in chain):
        return []
    producers = [(item, state.jobs[item.job]) for item in chain]
    # The work item ID may have been reused, so verify that the last job produced this model.
    _, last_job = producers[-1]
    if any(output.digest == model.digest for output in last_job.outputs):
        return producers
    return []


def build_lineage_record(state: State, work: Work, job: Job, digest: str = "") -> Derivation:
    """Build a lineage record of the code, parameters, games and machine that a job uses."""
    template = state.template(work.spec.template)
    params = {**(template.defaults if template is not None else {}), **speeds.get_params_with_job_game_count(work, job)}
    version = project_versions.job_code_version(state, job)
    steps, games = _find_upstream_items_and_game_files(state, work)
    steps += chains.list_item_and_later_stages(state, work)[1:]
    input_states = []
    for source in work.spec.inputs:
        file = state.artifacts.get(source.digest)
        if file is not None and _is_training_state(state, file):
            input_states.append(source.digest)
    jobs = _iter_jobs_of_all_attempts(state, steps)
    return Derivation(
        digest=digest,
        template=work.spec.template,
        params={name: value[:MAX_PARAM_CHARS] for name, value in params.items()},
        version=version,
        commit=project_versions.git_revision(state, version),
        node=job.peer,
        device=speeds.job_device_name(state, job.peer, job.gpus, job.claim),
        cost=costs.sum_costs(costs.job_cost(state, step_job) for step_job in jobs),
        window=_summarize_training_window(state, games) if games else None,
        state=input_states[0] if input_states else UNSET,
        torch=job.torch,
    )


def _iter_jobs_of_all_attempts(state: State, items: list[Work]) -> Iterator[Job]:
    """Yield the jobs that still exist of every attempt of these work items, including all members of gangs."""
    for item in items:
        jobs = [state.jobs.get(f"{item.work}.{attempt}") for attempt in range(1, item.grants + 1)]
        for job in filter(None, jobs):
            yield from gang_members.list_gang_members(state.jobs, job)


def _is_training_state(state: State, file: Artifact) -> bool:
    return file.kind == TRAINING_STATE and state.cluster.supports(TRAINING_STATES)


def _find_upstream_items_and_game_files(state: State, work: Work) -> tuple[list[Work], list[Artifact]]:
    """Return a work item with the upstream items that produced its inputs, and the games files that they read."""
    steps, games = [work], {}
    for step in steps:
        for file in filter(None, map(state.artifacts.get, step.reads)):
            if file.kind == "games":
                games[file.digest] = file
                continue
            is_inherited = file.kind == "model" or _is_training_state(state, file)
            if is_inherited or len(steps) >= MAX_STEPS or file.job not in state.jobs:
                continue
            upstream_item = state.work[state.jobs[file.job].work]
            if upstream_item not in steps:
                steps.append(upstream_item)
    return steps, list(games.values())


def _summarize_training_window(state: State, files: list[Artifact]) -> Window:
    models: Counter[str] = Counter()
    versions: Counter[str] = Counter()
    for file in files:
        games = file.counts.get("games", 0)
        models[file.parent] += games
        versions[file.version or ""] += games
    creation_times = [file.created_at_ms for file in files]
    return Window(
        files=len(files),
        games=models.total(),
        oldest_ms=min(creation_times),
        newest_ms=max(creation_times),
        models=_list_largest_game_sources(models),
        versions=_list_largest_game_sources(versions, state),
    )


def _list_largest_game_sources(games: Counter[str], state: State | None = None) -> tuple[Source, ...]:
    """Return the sources of the games, largest first. If `state` is given, resolve code versions to Git commits."""
    ordered = sorted(games.items(), key=lambda entry: (-entry[1], entry[0]))
    sources = []
    for name, count in ordered[:MAX_SOURCES]:
        commit = project_versions.git_revision(state, name) if state is not None else ""
        sources.append(Source(name, count, commit))
    rest = ordered[MAX_SOURCES:]
    if rest:
        sources.append(Source(OTHERS, sum(count for _, count in rest)))
    return tuple(sources)
