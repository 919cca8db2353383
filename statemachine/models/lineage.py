"""Where models come from: the code, the parameters, the games and the machine time of their trainings.

Work items, jobs and files are deleted in time, so a row of its own stays with each model. It has the sums of a window
and not its files, of which there may be thousands.
"""

from __future__ import annotations

from collections import Counter

from statemachine.accounting import costs, speeds
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.models import Derivation, Model, Source, Window
from statemachine.schema.work import Work
from statemachine.state import State, Txn
from statemachine.work import project_versions

LEVEL = 3
#: models, and versions, of a window that are named
MAX_SOURCES = 20
OTHERS = "others"
#: characters that are kept of a parameter
MAX_VALUE = 200
#: items before a training that are followed back to the games
MAX_STEPS = 16


def record(txn: Txn, digest: str, work: Work, job: Job) -> None:
    """Keep where a model comes from that a job has made."""
    if txn.cluster.feature_level >= LEVEL and digest not in txn.derivations.rows:
        txn.derivations.put(digest, describe(txn.state, work, job, digest))


def of_model(state: State, digest: str) -> Derivation | None:
    """Where a model comes from; of one that is older than these rows, what its item still tells."""
    if (kept := state.derivations.get(digest)) is not None:
        return kept
    made = maker_of(state, state.models[digest])
    return describe(state, *made, digest) if made is not None else None


def maker_of(state: State, model: Model) -> tuple[Work, Job] | None:
    """The item that made a model, and its job; None when they are deleted, or made nothing here."""
    work = state.work.get(model.work)
    job = state.jobs.get(work.job) if work is not None else None
    # Another item may have got the id since.
    made = work is not None and job is not None and any(output.digest == model.digest for output in job.outputs)
    return (work, job) if made else None  # type: ignore[return-value]


def describe(state: State, work: Work, job: Job, digest: str = "") -> Derivation:
    """What a job of an item runs or ran, on which games and machine."""
    template = state.template(work.spec.template)
    params = {**(template.defaults if template is not None else {}), **speeds.params_of(work, job)}
    version = project_versions.run_by(state, job)
    steps, games = _read(state, work)
    jobs = (state.jobs.get(f"{step.work}.{n}") for step in steps for n in range(1, step.grants + 1))
    return Derivation(
        digest=digest,
        template=work.spec.template,
        params={name: value[:MAX_VALUE] for name, value in params.items()},
        version=version,
        commit=project_versions.commit_of(state, version),
        node=job.peer,
        device=speeds.device_of(state, job.peer, job.gpus, job.claim),
        cost=costs.total(costs.of_job(state, one) for one in jobs if one is not None),
        window=_window(state, games) if games else None,
    )


def _read(state: State, work: Work) -> tuple[list[Work], list[Artifact]]:
    """An item with those that made its inputs, and the games that the first of them read."""
    steps, games = [work], {}
    for step in steps:
        for file in filter(None, map(state.artifacts.get, step.reads)):
            if file.kind == "games":
                games[file.digest] = file
                continue
            maker = state.jobs.get(file.job) if file.kind != "model" and len(steps) < MAX_STEPS else None
            if maker is not None and (before := state.work[maker.work]) not in steps:
                steps.append(before)
    return steps, list(games.values())


def _window(state: State, files: list[Artifact]) -> Window:
    models: Counter[str] = Counter()
    versions: Counter[str] = Counter()
    for file in files:
        games = file.counts.get("games", 0)
        models[file.parent] += games
        versions[file.version or ""] += games
    made = [file.created_at_ms for file in files]
    return Window(
        files=len(files),
        games=models.total(),
        oldest_ms=min(made),
        newest_ms=max(made),
        models=_sources(models),
        versions=_sources(versions, state),
    )


def _sources(games: Counter[str], state: State | None = None) -> tuple[Source, ...]:
    """Where games come from, most of them first; `state` knows the commits of versions."""
    ordered = sorted(games.items(), key=lambda one: (-one[1], one[0]))
    named = tuple(
        Source(name, count, project_versions.commit_of(state, name) if state is not None else "")
        for name, count in ordered[:MAX_SOURCES]
    )
    rest = ordered[MAX_SOURCES:]
    return (*named, Source(OTHERS, sum(count for _, count in rest))) if rest else named
