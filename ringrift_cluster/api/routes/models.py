"""Routes that list, show, pin, reproduce, promote and roll back models."""

from __future__ import annotations

from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ, SUBMIT
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import REQUEST_ID, commit_command, commit_deduplicated
from ringrift_cluster.monitoring.champion_history import list_periods_of_models
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.operations.evaluation.players import (
    PlayerNameResolver,
    build_model_display_names,
    qualify_player_names,
    resolve_model,
)
from ringrift_cluster.operations.lookups import paginate, split_commas, validate_status_filter
from ringrift_cluster.operations.models.model_rows import build_head_view
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.models import (
    Keeping,
    ModelFilter,
    ModelList,
    ModelQuery,
    ModelView,
    Opponent,
    PlayerNames,
    PlayerNamesQuery,
    Promotion,
    Remade,
    Remaking,
    Rollback,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.models import KeepModel, PromoteModel, ReproduceModel, RollbackModel
from statemachine.errors import Code
from statemachine.evaluation.abtests import estimate_elo_difference
from statemachine.evaluation.samples import build_sample
from statemachine.models import lineage, reproductions
from statemachine.models.registry import participant_model_digest
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import swap_player_sides, total_games, wins_draws_losses
from statemachine.types import Evidence, MatchResult
from statemachine.work import project_versions

router = Router("models")

MAX_OPPONENTS = 30


@router.get("/models", dependencies=[READ])
def list_models(state: State, query: ModelFilter) -> ModelList:
    """List models, newest first."""
    validate_status_filter(query.status, ModelStatus)
    models, after = paginate(
        state.models, query, lambda model: query.config in ("", model.config) and query.status in ("", model.status)
    )
    promoted = [model for model in models if model.promoted_at_ms]
    periods = list_periods_of_models(state, {model.config for model in promoted}, {model.digest for model in promoted})
    configs = {model.digest: model.config for model in promoted}
    own_periods = [period for period in periods if period.config == configs[period.model]]
    return ModelList(models, dict(state.index.champions), after, own_periods)


@router.get("/players", dependencies=[READ])
def get_player_names(state: State, query: PlayerNamesQuery) -> PlayerNames:
    """Convert digests and full player names to short names such as `g12`."""
    players = split_commas(query.players)
    if query.config:
        return PlayerNames(PlayerNameResolver(state, query.config).build_display_names(players))
    return PlayerNames(qualify_player_names(state, players))


@router.get("/models/{digest:any}", dependencies=[READ])
def get_model(state: State, digest: str, query: ModelQuery) -> ModelView:
    """Get a model, its gating tests and its provenance.

    Identify the model by its SHA-256 digest or a prefix of it, by generation (such as `g12` or `othello/g12`), or as
    `champion`. The `derivation` field records the code, parameters, games and machine time used to train the model.
    This record is kept even after the code and games are deleted.
    """
    model = state.models[resolve_model(state, digest, query.config)]
    derivation = lineage.get_model_lineage(state, model.digest)
    gauntlets = [state.gauntlets[name] for name in state.index.tests.get(model.digest, ())]
    opponents = (participant_model_digest(test.spec.opponent) for test in gauntlets)
    opponent_results = _summarize_results_by_opponent(state, model, query.opponent)
    names = build_model_display_names(
        state,
        (
            model.digest,
            model.parent,
            *opponents,
            *(participant_model_digest(opponent.player) for opponent in opponent_results),
        ),
        derivation,
    )
    for other in map(state.models.__getitem__, names):
        # A branch and its parent use the same generation numbers.
        if other.config != model.config:
            names[other.digest] = f"{other.config}/{names[other.digest]}"
    obstacle = reproductions.explain_why_not_reproducible(state, model)
    periods = list_periods_of_models(state, {model.config, state.index.root_config(model.config)}, {model.digest})
    currency, head = state.billing.currency, build_head_view(state, model.config)
    return ModelView(model, gauntlets, derivation, names, obstacle, opponent_results, currency, periods, head)


def _summarize_results_by_opponent(state: State, model: Model, opponent: str) -> list[Opponent]:
    """Return a model's results against its most frequent opponents, whichever search settings it played with.

    If `opponent` is the digest of a model, all results against that model are returned, and no others.
    """
    standings = state.index.standings.get(state.index.root_config(model.config), {})
    # Each key contains both players, so the many unrelated pairs can be skipped cheaply.
    pairings = [standings[key] for key in standings if model.digest in key and standings[key].tally]
    if opponent:
        wanted_models = {model.digest, opponent}
        pairings = [row for row in pairings if set(map(participant_model_digest, (row.a, row.b))) == wanted_models]
    pairings.sort(key=lambda pairing: -total_games(pairing.tally))
    opponents = []
    listed_pairings = pairings if opponent else pairings[:MAX_OPPONENTS]
    for pairing in listed_pairings:
        result = MatchResult(pairing.a, pairing.b, pairing.tally, pairing.histogram)
        own_result = result if participant_model_digest(pairing.a) == model.digest else swap_player_sides(result)
        elo_difference = estimate_elo_difference(build_sample(own_result.tally, own_result.histogram), INTERVAL_ERROR)
        elo_values = (round(x, 1) for x in (elo_difference.elo, elo_difference.low, elo_difference.high))
        opponents.append(Opponent(own_result.b, *wins_draws_losses(own_result.tally), *elo_values))
    return opponents


@router.post("/models/keep", dependencies=[ADMIN])
async def pin_or_unpin_model(call: RequestContext, body: Keeping) -> Outcome:
    """Pin or unpin a model and the data needed to reproduce it.

    The data consists of the work item that trained the model, that item's input artifacts, and the code version. Pinned
    data is exempt from retention limits.
    """
    model = await read_state(call, lambda state: resolve_model(state, body.model, body.config))
    return await commit_command(call, KeepModel(model=model, keep=body.keep, reason=body.reason))


@router.post("/models/reproduce", dependencies=[SUBMIT])
async def reproduce_model(call: RequestContext, body: Remaking) -> Remade:
    """Retrain a model to reproduce it.

    The new job uses the same code version, template, parameters, inputs and seed. The request is rejected, with a list
    of what is missing, if any of these were deleted. The job does not count toward the config's training pipeline. Its
    output is stored only as an artifact unless `candidate` is set.
    """

    def read_model_seed_and_notes(state: State) -> tuple[Model, int, list[str]]:
        model = state.models[resolve_model(state, body.model, body.config)]
        return model, derive_seed_from_id(model.work), describe_reproduction_differences(state, model)

    model, seed, notes = await read_state(call, read_model_seed_and_notes)
    # Derive the suffix from the request ID so that a retried request gets the same work item ID.
    id_suffix = (call.header(REQUEST_ID) or call.services.new_id())[-8:]
    name = body.work_id or f"reproduction-{model.config}-g{model.generation}-{id_suffix}"
    command = ReproduceModel(model=model.digest, work=name, seed=seed, candidate=body.candidate)
    outcome = await commit_command(call, command)
    return Remade(name, outcome.result["status"], notes, outcome.index)


def describe_reproduction_differences(state: State, model: Model) -> list[str]:
    """Return one message for each way in which retraining a model would differ from the original training job."""
    origin = lineage.find_training_job_of_model(state, model)
    if origin is None:
        return []
    work, job = origin
    name = work.spec.template
    template, setting = state.template(name), state.settings.get(f"template/{name}")
    notes = []
    if setting is not None and setting.at_ms > job.granted_at_ms:
        notes.append(f"template/{name} has changed since the original job; the current template will be used")
    if template is not None and not job.version and (version := project_versions.job_code_version(state, job)):
        notes.append(f"the job will use the code installed on its node; the original job used {version}")
    return notes


@router.post("/models/promote", dependencies=[ADMIN], responses=declare_error_codes(Code.EVIDENCE))
async def promote_model(call: RequestContext, body: Promotion) -> Outcome:
    """Manually promote a model to champion.

    A manual promotion overrides any gating decision, so even a rejected model can be promoted. The `reason` is stored
    as the evidence for the promotion and appears in the event.
    """
    evidence = Evidence(kind="operator", note=body.reason)
    model, champion = await _read_model_and_champion(call, body)
    command = PromoteModel(config=body.config, model=model, previous=body.previous or champion, evidence=evidence)
    return await _change_champion(call, command, body.request_id)


@router.post("/models/rollback", dependencies=[ADMIN])
async def roll_back_champion(call: RequestContext, body: Rollback) -> Outcome:
    """Restore a previous champion."""
    model, champion = await _read_model_and_champion(call, body)
    previous = body.previous or champion
    if not previous:
        raise Problem(Code.NOT_FOUND, f"config {body.config!r} has no champion to roll back from")
    command = RollbackModel(config=body.config, model=model, previous=previous, reason=body.reason)
    return await _change_champion(call, command, body.request_id)


async def _change_champion(call: RequestContext, command: PromoteModel | RollbackModel, request_id: str) -> Outcome:
    """Commit a promotion or a rollback. A refusal names the models by generation, which the state machine does not."""
    try:
        return await commit_deduplicated(call, command, request_id)
    except Problem as problem:
        digests = [*filter(None, (command.model, command.previous))]
        names = await read_state(
            call, lambda state: PlayerNameResolver(state, command.config).build_display_names(digests)
        )
        detail = problem.detail
        for digest, name in names.items():
            detail = detail.replace(digest, name).replace(digest[:12], name)
        raise Problem(problem.code, detail, problem.headers) from problem


async def _read_model_and_champion(call: RequestContext, body: Promotion) -> tuple[str, str]:
    """Return the digests of the requested model and the current champion. The latter is empty if there is none."""

    def resolve_model_and_champion(state: State) -> tuple[str, str]:
        return PlayerNameResolver(state, body.config).resolve_model_digest(body.model), state.index.champions.get(
            body.config, ""
        )

    return await read_state(call, resolve_model_and_champion)
