"""Asserts that the head keeps healthy training, and that collapses and alerts agree with the true strengths."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.origins import Purpose
from statemachine.commands.reviews import ExcludeNode
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.commands.work import AddWork
from statemachine.models.gate_role import has_played_gating_games
from statemachine.models.trends import get_trend
from statemachine.origins import get_test_origin
from statemachine.query_results import Alarm
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.work import Work
from statemachine.tallies import wins_draws_losses
from statemachine.types import ReasonCode
from statemachine.work.availability import is_artifact_unavailable
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import is_about_config
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.programs import Programs, find_input, is_from_user
from tests.simulation.cluster.strengths import LARGE_LOSS_ELO, compute_expected_score
from tests.simulation.cluster.world import World

#: A loss of this size is beyond doubt after this many games.
OBVIOUS_LOSS_ELO, OBVIOUS_LOSS_GAMES = 250, 100
#: The documented number of returns to one sound model.
MAX_RETURNS = 2
#: The number of generations in which the alerts must follow a change of the true strength.
ALERT_GENERATIONS = 8
#: With fewer `watch_games`, a decline must be larger than `LARGE_LOSS_ELO` to stand out from chance.
AMPLE_WATCH_GAMES = 400


class LearningOracle:
    def __init__(self, world: World, programs: Programs, training: TrainingOracle) -> None:
        self._world = world
        self._programs = programs
        self._training = training
        #: The newest model of each config that has lost its gating test by less than a collapse.
        self._sound_models: dict[str, str] = {}
        #: The last such model, even after a change of the line, which may have left that model in the line.
        self._last_sound_models: dict[str, str] = {}
        self._return_counts: Counter[str] = Counter()
        #: The model from which each config's next training job must start, if the oracle knows it.
        self._heads: dict[str, str] = {}
        #: The true strength of each head, without its scatter, since the config's line last changed.
        self._head_elos: dict[str, list[int]] = defaultdict(list)
        world.cluster.observers.append(self._observe_command)
        training.head_observers.append(self._observe_head)
        training.change_observers.append(self._forget_head)
        training.collapse_observers.append(self._observe_collapse)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.LEARNING, description)

    def observe_restore(self) -> None:
        """Forget the verdicts, which is the limit "A restore forgets decisions"."""
        self._sound_models.clear()
        self._heads.clear()
        self._head_elos.clear()

    def iter_needed_models(self, key: str) -> Iterator[tuple[str, str]]:
        yield self._find_sound_model(key), f"the newest sound model of {key}"
        if trend := get_trend(self._world.state, key):
            yield trend.reference, f"the reference for the strength of {key}"
            yield trend.best, f"the best model of {key}"

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case ConcludeGauntlet(gauntlet=name):
                self._check_verdict(state.gauntlets[name])
            case AddWork(work=name, work_type="training") if not is_from_user(state.work[name]):
                self._check_head(state.work[name])
            case VoidNodeMatches() | ExcludeFromSelfplay():
                self._head_elos.clear()  # The measurement of the trend starts again.
            case ExcludeNode(test=name) if name in state.gauntlets:
                self._head_elos.pop(state.gauntlets[name].spec.config, None)  # This also voids games.

    # --- Collapses ----------------------------------------------------------------------------------

    def _check_verdict(self, test: Gauntlet) -> None:
        """Report a verdict that contradicts both the true strengths and the games, which can mislead by chance."""
        spec = test.spec
        wins, draws, losses = wins_draws_losses(test.tally)
        games = wins + draws + losses
        if not games or test.status not in ("accepted", "rejected", "inconclusive"):
            return
        score = (wins + draws / 2) / games
        elo = self._programs.compute_elo_difference(spec.candidate, spec.opponent)
        facts = f"the candidate of {spec.gauntlet} has {elo:+} Elo and scored {score:.0%} in {games} games"
        looks_sound = score > compute_expected_score(-LARGE_LOSS_ELO)
        looks_collapsed = games >= OBVIOUS_LOSS_GAMES and score <= compute_expected_score(-OBVIOUS_LOSS_ELO)
        if test.reason_code is ReasonCode.CLEAR_LOSS:
            if looks_sound and elo > -LARGE_LOSS_ELO:
                self._report(f"a small loss counts as a collapse: {facts}")
        elif looks_collapsed and elo <= -OBVIOUS_LOSS_ELO and test.status == "rejected":
            self._report(f"a collapse counts as an ordinary rejection: {facts}")
        elif looks_sound and get_test_origin(test).purpose is Purpose.GATING:
            self._record_sound_model(test)

    def _record_sound_model(self, test: Gauntlet) -> None:
        state, key, model = self._world.state, test.spec.config, test.spec.candidate
        is_against_champion = test.spec.opponent.partition("@")[0] == state.index.champions.get(key)
        if not is_against_champion or not self._training.is_in_current_line(key, model):
            return
        previous, last = self._find_sound_model(key), self._last_sound_models.get(key, "")
        if not previous and last in state.models and self._training.is_in_current_line(key, last):
            previous = "" if last == model else last  # Voided games can reopen the test of an older model.
        if not previous or state.models[previous].seq < state.models[model].seq:
            self._sound_models[key] = self._last_sound_models[key] = model

    def _find_sound_model(self, key: str) -> str:
        """Return the model to which a trainer without state must return, or an empty string for the champion."""
        state, model = self._world.state, self._sound_models.get(key, "")
        champion = state.models.get(state.index.champions.get(key, ""))
        if champion is None or model not in state.models or not self._follows_newest_model(key):
            return ""
        if not has_played_gating_games(state, model):
            return ""  # The games that showed the model to be sound were voided.
        is_ahead = champion.digest in self._iter_ancestors(model)
        return model if is_ahead and self._return_counts[model] < MAX_RETURNS else ""

    def _iter_ancestors(self, model: str) -> Iterator[str]:
        while model := self._programs.weights[model].parent:
            yield model

    def _observe_collapse(self, key: str, model: str) -> None:
        sound_model = self._find_sound_model(key)
        self._forget_head(key)
        if sound_model in self._iter_ancestors(model):
            self._world.record_event("return to sound model", f"{sound_model[:12]} of {key}")
            self._return_counts[sound_model] += 1
            self._heads[key] = self._sound_models[key] = sound_model

    # --- The head -----------------------------------------------------------------------------------

    def _observe_head(self, key: str, model: str) -> None:
        self._heads[key] = model
        self._head_elos[key].append(self._programs.weights[model].trend_elo)

    def _forget_head(self, key: str) -> None:
        self._sound_models.pop(key, None)
        self._heads.pop(key, None)
        self._head_elos.pop(key, None)

    def _follows_newest_model(self, key: str) -> bool:
        """In lockstep, the gate chooses the head. The `training` rule covers a trainer with state."""
        state = self._world.state
        config = state.config(key)
        return config is not None and config.training.is_independent and not state.keeps_training_state(key)

    def _check_head(self, item: Work) -> None:
        state, key = self._world.state, item.spec.config
        head, model = self._heads.get(key, ""), find_input(item, "init")
        if model == head:
            return
        self._head_elos.pop(key, None)
        if self._follows_newest_model(key) and head in state.artifacts and not is_artifact_unavailable(state, head):
            expected, actual = self._programs.weights[head], self._programs.weights[model]
            self._report(
                f"{item.work} starts from {actual.trend_elo} Elo after {actual.training_jobs} jobs, although "
                f"{head[:12]} has {expected.trend_elo} Elo after {expected.training_jobs} jobs and has not collapsed"
            )

    # --- Alerts -------------------------------------------------------------------------------------

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        for key, elos in self._head_elos.items():
            config = self._world.state.config(key)
            if config is None or len(elos) <= ALERT_GENERATIONS or key in self._world.state.branches:
                continue
            if all(older < newer for older, newer in pairwise(elos)):
                for alert in filter(_denies_progress, alerts):
                    if is_about_config(alert, key):
                        self._report(f"the heads of {key} have {elos} Elo, but an alert says: {alert.sentence}")
            if not config.gate.watch_games:
                continue  # The config measures no trend.
            # One strong model is no level that a measurement could establish.
            peak_elo = max(map(min, pairwise(elos)))
            visible_elo = LARGE_LOSS_ELO * max(math.sqrt(AMPLE_WATCH_GAMES / config.gate.watch_games), 1)
            has_declined = max(elos[-ALERT_GENERATIONS:]) <= peak_elo - visible_elo
            if has_declined and not any(_reports_decline(alert, key) for alert in alerts):
                self._report(f"no alert reports the decline of {key}, whose heads have {elos} Elo")


def _denies_progress(alert: Alarm) -> bool:
    return alert.kind == "regression" or any(reason.code == "plateau" for reason in alert.reasons)


def _reports_decline(alert: Alarm, key: str) -> bool:
    return alert.kind in ("regression", "collapse") and is_about_config(alert, key)
