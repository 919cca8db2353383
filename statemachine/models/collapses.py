"""Contains a collapse of training, in a config that trains or plays with models that have not passed the gate.

A model has collapsed if it fails its baseline check, or is much weaker than the champion. Then:

- Self-play returns to the champion, until a later model is tested as sound.
- Training no longer reads the games of that model and of its descendants. After a clear loss, the same holds for its
  untested ancestors, because the collapse can have begun with any of them.
- A trainer without state returns to the newest sound model, or else to the champion. A state is never rewound.

Soundness is measured against the champion, so a series of small losses cannot lower the standard.
"""

from __future__ import annotations

from itertools import takewhile

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.feature_levels import SOUND_MODELS
from statemachine.models import line_changes, training_line
from statemachine.models.gate_role import has_played_gating_games, uses_untested_models
from statemachine.models.networks import iter_model_and_ancestors
from statemachine.models.rejections import reject_candidate, was_skipped
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.training_lines import Collapse, CollapseSeries, SoundModel
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import Evidence
from statemachine.work.window import has_collapsed

#: Maximum length of a stored reason.
MAX_REASON = 256
#: A model can play well and still be unfit for training. After this many returns to it, training uses the champion.
MAX_RETURNS = 2
#: A series ends after this many generations without a collapse. A loss of 2 Elo per generation collapses sooner.
SERIES_GENERATIONS = 100


def record_collapse(txn: Txn, digest: str, champion: str, reason: str, *, has_played: bool) -> None:
    """Contain a bad model, if training or self-play can have used it. `has_played` is true after a lost match."""
    model = txn.models.require(digest)
    key, config = model.config, txn.state.config(model.config)
    if config is None or not uses_untested_models(config):
        return
    newer_models = training_line.list_models_after(txn.state, key, champion)
    if model not in newer_models:
        return
    # A branch can have a model of its parent in its line.
    newer_models = [other for other in newer_models if other.config == key]
    descendants = [other for other in newer_models if _descends_from(txn.state, other, model)]
    suspects = [*descendants, *(_list_untested_ancestors(txn.state, model, newer_models) if has_played else ())]
    digests = [suspect.digest for suspect in suspects if suspect.digest in txn.derivations.rows]
    _discard_untrained_games(txn, key, {digest for digest in digests if not has_collapsed(txn.state, digest)})
    for suspect_digest in digests:
        txn.derivations.change(suspect_digest, collapsed=True)
    has_returned = _return_to_sound_model(txn, key, champion)
    if has_returned:
        evidence = Evidence(kind="line", note=f"not tested, because its ancestor g{model.generation} has collapsed")
        for descendant in descendants:
            reject_candidate(txn, descendant.digest, evidence)
    collapse = Collapse(digest, reason[:MAX_REASON], txn.now_ms)
    # The successive models of one damaged state are a single collapse.
    if has_returned or txn.training_lines.require(key).collapse is None:
        _extend_collapse_series(txn, key, collapse)
    txn.training_lines.change(key, collapse=collapse)
    txn.emit("TrainingCollapsed", digest, config=key, generation=str(model.generation), reason=reason[:MAX_REASON])


def _extend_collapse_series(txn: Txn, key: str, collapse: Collapse) -> None:
    """The series serves only the alert, which a branch does not raise."""
    if txn.cluster.supports(SOUND_MODELS) and key not in txn.branches.rows:
        series = find_collapse_series(txn.state, key)
        count = series.count + 1 if series is not None else 1
        txn.training_lines.change(key, collapse_series=CollapseSeries(count, collapse))


def find_collapse_series(state: State, key: str) -> CollapseSeries | None:
    """Return a config's series of collapses, unless the series has ended."""
    row = state.training_lines.get(key)
    if row is None or not row.collapse_series:
        return None
    latest_generation = state.models[row.collapse_series.latest.model].generation
    return row.collapse_series if state.totals[key].generations - latest_generation < SERIES_GENERATIONS else None


def find_sound_model(state: State, key: str) -> SoundModel | None:
    """Return the newest sound model of a config's current line, if that model is newer than the champion."""
    row = state.training_lines.get(key)
    if row is None or not row.sound or has_collapsed(state, row.sound.model):
        return None
    return row.sound if _follows_champion(state, key, row.sound.model) else None


def _follows_champion(state: State, key: str, digest: str) -> bool:
    newer_models = training_line.list_models_after(state, key, state.index.champions.get(key, ""))
    return any(model.digest == digest for model in newer_models)


def record_sound_model(txn: Txn, key: str, digest: str) -> None:
    """Remember a model whose gating match showed no large loss, unless a newer model is known to be sound."""
    if not txn.cluster.supports(SOUND_MODELS) or not _follows_champion(txn.state, key, digest):
        return
    previous = find_sound_model(txn.state, key)
    if previous is None or txn.models.require(previous.model).seq < txn.models.require(digest).seq:
        txn.training_lines.change(key, sound=SoundModel(digest))


def _return_to_sound_model(txn: Txn, key: str, champion: str) -> bool:
    """Drop the models that may be damaged from a config's line. Return False if its trainer has a state."""
    sound = find_sound_model(txn.state, key)
    if sound is None or sound.returns >= MAX_RETURNS or sound.model not in txn.artifacts.rows:
        return line_changes.return_to_model(txn, key, champion)
    txn.training_lines.change(key, sound=replace(sound, returns=sound.returns + 1))
    return line_changes.return_to_model(txn, key, sound.model)


def _discard_untrained_games(txn: Txn, key: str, players: set[str]) -> None:
    """Stop counting these models' games as new. The next training job would take steps for games that it omits."""
    totals = txn.totals.require(key)
    remaining_games, discarded_games = totals.untrained_game_count, 0
    for _, digest, _, games, _, _ in reversed(txn.state.index.games.get(key, ())):
        if remaining_games <= 0:
            break
        file = txn.artifacts.require(digest)
        if file.is_excluded:
            continue
        if file.parent in players:
            discarded_games += min(games, remaining_games)
        remaining_games -= games
    txn.totals.put(key, replace(totals, games_at_training=totals.games_at_training + discarded_games))


def _descends_from(state: State, model: Model, ancestor: Model) -> bool:
    """Return whether a model is `ancestor`, or was trained from it."""
    ancestors = iter_model_and_ancestors(state, model.digest)
    return ancestor.digest in takewhile(lambda digest: state.models[digest].seq >= ancestor.seq, ancestors)


def _list_untested_ancestors(state: State, model: Model, newer_models: list[Model]) -> list[Model]:
    """Return the ancestors since the last one that has finished a gating match."""

    def is_untested(ancestor: Model) -> bool:
        is_undecided = ancestor.status is ModelStatus.CANDIDATE or was_skipped(ancestor)
        return ancestor in newer_models and is_undecided and not has_played_gating_games(state, ancestor.digest)

    ancestors = (state.models[digest] for digest in iter_model_and_ancestors(state, model.parent))
    return list(takewhile(is_untested, ancestors))


def end_collapse_before(txn: Txn, digest: str) -> None:
    """Let the newest model play again, because this model was tested as sound."""
    model = txn.models.require(digest)
    row = txn.training_lines.get(model.config)
    if row is not None and row.collapse is not None and model.seq >= txn.models.require(row.collapse.model).seq:
        txn.training_lines.change(model.config, collapse=None)


def trust_new_champion(txn: Txn, key: str, digest: str) -> None:
    """End a collapse, because the champion with which its model was compared has been replaced."""
    if has_collapsed(txn.state, digest):
        txn.derivations.change(digest, collapsed=False)
    row = txn.training_lines.get(key)
    if row is not None and row.collapse_series:
        txn.training_lines.put(key, replace(row, collapse_series=UNSET))
    if row is not None and row.collapse is not None:
        txn.training_lines.change(key, collapse=None)
