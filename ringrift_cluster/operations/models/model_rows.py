"""Builds the rows of the table of models."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.operations.evaluation.players import build_player_display_names
from ringrift_cluster.protocol.configs import HeadView
from ringrift_cluster.protocol.player_tests import PlayerTestKind, classify_gauntlet_kind, classify_gauntlet_result
from ringrift_cluster.protocol.tables import GatingSummary, ModelRow
from statemachine.models.names import format_model_name
from statemachine.models.registry import get_failed_gauntlets_of_candidate
from statemachine.models.rejections import was_skipped
from statemachine.models.training_line import find_head
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.tallies import wins_draws_losses

MAX_NOTE_CHARS = 200


def build_model_rows(state: State, models: Sequence[Model], config: str) -> list[ModelRow]:
    """Summarize models, without their ratings. Names are those used in `config`, or else in each model's own config."""
    tests = {model.digest: _find_deciding_gating_test(state, model) for model in models}
    players = []
    for model in models:
        test = tests[model.digest]
        opponent = test.spec.opponent if test else ""
        players += [(config or model.config, player) for player in (model.digest, model.parent, opponent)]
    names = build_player_display_names(state, players)
    return [_build_row(state, model, tests[model.digest], names[config or model.config]) for model in models]


def _build_row(state: State, model: Model, test: Gauntlet | None, names: dict[str, str]) -> ModelRow:
    gating = None
    if test is not None:
        result = classify_gauntlet_result(test)
        gating = GatingSummary(test.spec.gauntlet, result, names[test.spec.opponent], *wins_draws_losses(test.tally))
    return ModelRow(
        digest=model.digest,
        name=names[model.digest],
        config=model.config,
        generation=model.generation,
        status=model.status,
        pinned=bool(model.kept),
        stored=model.digest in state.artifacts,
        imported=not model.work and model.generation > 0,
        created_at_ms=model.created_at_ms,
        parent=model.parent,
        parent_name=names[model.parent],
        gating=gating,
        note=_describe_decision(model).partition("\n")[0][:MAX_NOTE_CHARS],
        skipped=was_skipped(model),
    )


def _find_deciding_gating_test(state: State, model: Model) -> Gauntlet | None:
    """Return the gating test that promoted or rejected a model, or else its latest gating test."""
    if model.evidence is not None and model.evidence.gauntlet in state.gauntlets:
        return state.gauntlets[model.evidence.gauntlet]
    tests = (state.gauntlets[name] for name in state.index.tests.get(model.digest, ()))
    gating_tests = (test for test in tests if classify_gauntlet_kind(test) is PlayerTestKind.GATING)
    return max(gating_tests, key=lambda test: test.seq, default=None)


def _describe_decision(model: Model) -> str:
    if (failure := get_failed_gauntlets_of_candidate(model)) is not None:
        return f"not tested: {failure.reason}"
    return model.evidence.note if model.evidence is not None else ""


def build_head_view(state: State, key: str) -> HeadView | None:
    config = state.config(key)
    head = find_head(state, key) if config is not None and not config.evaluation_only else None
    if head is None:
        return None
    return HeadView(head.model, format_model_name(state, key, head.model), head.state)
