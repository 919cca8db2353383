"""Promotion: test each candidate against the champion and promote it when the result is clear.

The test is sequential (SPRT on groups of games) with a minimum of games. One that is undecided at its maximum makes way
for candidates that were never tested and goes on afterwards, with all it has played: so its error rates stay those of
the sequential test. One whose evaluations fail says nothing about its candidate and is repeated later.
"""

from __future__ import annotations

from itertools import count

from ringrift_cluster.controllers.evaluation.gauntlets import OVER, ended, new_test, play_on
from ringrift_cluster.controllers.evaluation.pairings import changed_at_ms, left_over, participant
from ringrift_cluster.controllers.training.validation import problem_of
from ringrift_cluster.controllers.work_items import is_available
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet, ResumeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel
from statemachine.commands.work import CancelWork
from statemachine.evaluation.gauntlets import watch_of
from statemachine.models.registry import failed_tests_of, model_of
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import games_of
from statemachine.types import Evidence

#: a candidate is tested again so long after its test failed; the wait doubles with each failure
RETEST_AFTER_MS = 600_000
#: after so many failures it waits until the settings of its test change, or somebody starts one
MAX_TESTS = 5


def run_gauntlets(state: State) -> list[Command]:
    """Start a test for the next candidate of each config, queue its evaluations, conclude it, promote."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        watch = _watch(state, key)
        tests = [test for test in open_tests(state, key, GauntletStatus.RUNNING) if test.spec.gauntlet != watch]
        for test in tests:
            commands += _continue_test(state, config, test)
        if not tests and config.enabled:
            commands += _start_test(state, key, config)
    for row, test in left_over(state, state.gauntlets):
        # Others were added by people.
        if row.work.startswith(f"{test.spec.gauntlet}-"):
            commands.append(CancelWork(row.work, f"{OVER}: {test.status}"))
    return commands


def open_tests(state: State, key: str, status: GauntletStatus) -> list[Gauntlet]:
    """The tests of a config that run, or those that found no verdict, in the order of their starts."""
    tests = (state.gauntlets[name] for name in state.index.open_tests.get(key, ()))
    return [test for test in tests if test.status is status]


def _watch(state: State, key: str) -> str:
    """The name of the test that watches the champion; it has a policy of its own."""
    champion = state.models.get(queries.champion(state, key))
    watch = watch_of(state, champion) if champion else None
    return watch[0] if watch else ""


def untested_candidates(state: State, key: str) -> list[str]:
    """Candidates of a config that were never tested, oldest first."""
    waiting = [digest for digest in queries.candidates(state, key) if not failed_tests_of(state.models[digest])]
    if state.cluster.feature_level < 2 or not waiting:
        return waiting  # there the test of a lost one is abandoned, which rejects it
    undecided = _undecided(state, key)
    return [digest for digest in waiting if digest not in undecided and is_available(state, digest)]


def _undecided(state: State, key: str) -> dict[str, Gauntlet]:
    """The last test of each candidate that reached its maximum of games without a verdict."""
    config = state.config(key)
    floor = config.gate.floor_games if config else 0
    return {
        test.spec.candidate: test
        for test in open_tests(state, key, GauntletStatus.INCONCLUSIVE)
        if test.spec.floor_games >= floor and model_of(test.spec.opponent)
    }


def _retests(state: State, key: str, config: GameConfig) -> list[str]:
    """Candidates whose test failed and may be tried again, newest first."""
    changed_at = changed_at_ms(state, key, config)
    due = []
    for digest in reversed(queries.candidates(state, key)):
        failed = failed_tests_of(state.models[digest])
        if failed is None or not is_available(state, digest):
            continue
        waited = state.now_ms >= failed.at_ms + (RETEST_AFTER_MS << min(failed.count, MAX_TESTS) - 1)
        if changed_at > failed.at_ms or (waited and failed.count < MAX_TESTS):
            due.append(digest)
    return due


def _start_test(state: State, key: str, config: GameConfig) -> list[Command]:
    """Promote the first model of a config, else test the next candidate that passed its validation."""
    waiting = queries.candidates(state, key)
    fit = [digest for digest in waiting if problem_of(state, key, config, digest) == ""]
    if not fit:
        return []
    champion = queries.champion(state, key)
    if not champion:
        evidence = Evidence(kind="initial", note="the first model of its config")
        return [PromoteModel(config=key, model=fit[0], previous="", evidence=evidence)]
    if untested := [digest for digest in untested_candidates(state, key) if digest in fit]:
        return [_new_test(state, key, config, untested[0], champion)]
    undecided = _undecided(state, key) if state.cluster.feature_level >= 2 else {}
    for digest in reversed(fit):
        test = undecided.get(digest)
        if test is not None and is_available(state, digest):
            if test.spec.opponent != participant(champion, config) or _is_counted_anew(state, config, test):
                return [_new_test(state, key, config, digest, champion)]
            return [ResumeGauntlet(test.spec.gauntlet, games_of(test.tally) + config.gate.cap_games)]
    due = [digest for digest in _retests(state, key, config) if digest in fit]
    return [_new_test(state, key, config, due[0], champion)] if due else []


def _new_test(state: State, key: str, config: GameConfig, candidate: str, champion: str) -> StartGauntlet:
    stem = f"gauntlet-{key}-g{state.models[candidate].generation}-{candidate[:8]}-{champion[:8]}"
    # A test that was superseded is repeated under another name.
    names = (f"{stem}-t{number}" for number in count())
    name = next(name for name in names if name not in state.gauntlets)
    return new_test(config.gate, name, key, candidate, participant(champion, config), config.gate.cap_games)


def _continue_test(state: State, config: GameConfig, test: Gauntlet) -> list[Command]:
    spec = test.spec
    champion = queries.champion(state, spec.config)
    against_champion = spec.opponent == participant(champion, config)
    if model_of(spec.opponent) and not against_champion and _is_outdated(state, test, champion):
        note = "the champion or its harness changed while the test ran"
        return [ended(test, GauntletStatus.SUPERSEDED, note)]
    if against_champion and _is_counted_anew(state, config, test):
        note = f"template/{config.gate.stage.template}, which counts its games, changed while the test ran"
        return [ended(test, GauntletStatus.SUPERSEDED, note)]
    commands = play_on(state, config, test)
    for end in commands:
        if isinstance(end, ConcludeGauntlet) and end.verdict == GauntletStatus.ACCEPTED:
            long_enough = end.evidence.games >= config.gate.floor_games
            if against_champion and long_enough:
                return [end, PromoteModel(spec.config, spec.candidate, champion, end.evidence)]
    return commands


def _is_counted_anew(state: State, config: GameConfig, test: Gauntlet) -> bool:
    """Whether the template of a test's evaluations changed after it began: it may read other results from them."""
    template = state.settings.get(f"template/{config.gate.stage.template}")
    return template is not None and template.at_ms > test.started_at_ms


def _is_outdated(state: State, test: Gauntlet, champion: str) -> bool:
    """Whether a test was against the champion, and another model became champion while it ran."""
    if state.cluster.feature_level < 2 or model_of(test.spec.opponent) == champion:
        return True
    row = state.models.get(champion)
    return row is None or row.promoted_at_ms > test.started_at_ms
