"""Plays each candidate model against the champion in a gating match, and promotes the candidate if it passes.

A gating match is an SPRT on groups of games, with a minimum number of games. A match that is undecided at its maximum
yields to candidates that have not been evaluated yet. It later resumes with all of its games, which preserves the SPRT
error rates. A match whose evaluation jobs fail does not count against the candidate and is retried later.

With `gate.promote = "always"`, every candidate that is newer than the champion is promoted without a match, unless
it comes from the item of a `submit` token.
"""

from __future__ import annotations

from itertools import count

from ringrift_cluster.controllers.evaluation.failed_evaluations import LOST_CANDIDATE
from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command, conclude_without_verdict
from ringrift_cluster.controllers.evaluation.pairings import (
    get_evaluation_settings_change_time_ms,
    iter_leftover_items_of_ended_matches,
    rated_player_name,
)
from ringrift_cluster.controllers.evaluation.player_test_records import read_test_record
from ringrift_cluster.controllers.evaluation.player_tests import advance_test, is_book_exhausted, recheck_verdict
from ringrift_cluster.controllers.obstacles import (
    NO_FIRST_MODEL,
    Decision,
    are_promotions_manual,
    find_disabled_controller,
    get_commands,
)
from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates, needs_no_gating_match
from ringrift_cluster.controllers.training.overtaken import (
    is_trained_by_pipeline,
    list_overtaken_candidates,
    skip_candidates,
)
from ringrift_cluster.controllers.training.validation import explain_baseline_check_failure
from ringrift_cluster.controllers.work_items import is_promotable_file
from ringrift_cluster.scheduler.match_budget import may_start_gating_match, may_start_routine_match
from ringrift_cluster.scheduler.second_opinions import is_gate_stalled
from statemachine import generated_ids, queries
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.gauntlets import ConcludeGauntlet, ResumeGauntlet
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.work import CancelWork
from statemachine.conditions import Condition, Wait
from statemachine.evaluation.conditions import build_current_conditions
from statemachine.evaluation.equal_time import is_equal_time_test
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.evaluation.mature_gates import adapt_gate_to_age
from statemachine.evaluation.reviews import get_review
from statemachine.models.registry import (
    UNGATED,
    get_failed_gauntlets_of_candidate,
    may_skip_gating_match,
    participant_model_digest,
)
from statemachine.origins import build_pipeline_origin, get_item_origin, is_pipeline_test
from statemachine.reasons import add_reason_code
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import Evidence, ReasonCode
from statemachine.work.availability import lacks_copy_for_promotion

#: Delay before a failed gating match is retried. The delay doubles with each failure.
RETEST_AFTER_MS = 600_000
#: After this many failed gating matches, a candidate is retried only if its evaluation settings change or a user starts
#: a match.
MAX_TESTS = 5

_NO_CANDIDATE = Condition(Wait.STAGE, "waiting for a candidate", subject="training")
UNREACHABLE_CANDIDATE = Condition(Wait.NODE, "no reachable node has the new model", "start a node that has the file")
_NO_BASELINE_RESULT = Condition(Wait.TURN, "waiting for the baseline check of a candidate")
_NO_MATCH_TIME = Condition(
    Wait.TURN, "matches have used their share of the machine time; the newest candidate is tested later"
)


def run_gauntlets(state: State) -> list[Command]:
    """Start, advance and conclude the gating tests of each config, and promote the candidates that pass.

    If this controller is disabled, it withholds only the replacement of a champion.
    """
    commands: list[Command] = []
    for key, config in state.configs().items():
        commands += get_commands(plan_gating(state, key, config))
    commands += _end_gating_matches_of_ended_branches(state)
    commands += [recheck_verdict(state, state.gauntlets[name]) for name in sorted(state.index.gauntlets_to_recheck)]
    for item, test in iter_leftover_items_of_ended_matches(state, state.gauntlets):
        # Do not cancel work items that users added to the gating match.
        if get_item_origin(item).group == test.spec.gauntlet:
            cancellation = CancelWork(item.work, f"its test is over: {test.status}")
            commands.append(add_reason_code(cancellation, ReasonCode.TEST_ENDED))
    return commands


def plan_gating(state: State, key: str, config: GameConfig) -> Decision:
    """Return the next step toward a decision on a config's candidates."""
    if obstacle := find_disabled_controller(state, "promotion"):
        return obstacle
    regression_check = _get_regression_check_name(state, key)
    # The `watch` and `growth` controllers advance their own tests.
    tests = [
        test
        for test in list_open_gating_matches(state, key, GauntletStatus.RUNNING)
        if test.spec.gauntlet != regression_check and not is_equal_time_test(state, test)
    ]
    commands: list[Command] = []
    for test in tests:
        if key not in state.paused_configs or not is_pipeline_test(test):
            commands += _advance_gating_match(state, config, test)
    contenders = []
    if config.enabled and (not tests or config.training.is_independent or is_gate_stalled(state, key)):
        validated = _list_validated_candidates(state, key, config)
        overtaken = list_overtaken_candidates(state, key, config, validated)
        commands += skip_candidates(state, key, overtaken)
        settled = {*overtaken, *list_withheld_candidates(state, key)}
        contenders = [digest for digest in validated if digest not in settled]
    if tests:
        name, hold = tests[0].spec.gauntlet, get_review(tests[0]).hold
        cause = f"{name} waits for games" + (f" from other nodes: {hold.reason}" if hold else "")
        return commands or Condition(Wait.TURN, cause, f"see `ringrift-node tests show {name}`")
    decision = _promote_first_model_or_start_gating(state, key, config, contenders)
    return [*commands, *get_commands(decision)] or decision


def _end_gating_matches_of_ended_branches(state: State) -> list[Command]:
    """End the gating matches that were started or resumed just after their branch had ended."""
    commands: list[Command] = []
    ended_keys = state.index.open_tests.keys() - state.configs().keys()
    for key in sorted(ended_keys):
        tests = list_open_gating_matches(state, key, GauntletStatus.RUNNING)
        commands += [conclude_without_verdict(test, GauntletStatus.SUPERSEDED, f"{key} has ended") for test in tests]
    return commands


def list_open_gating_matches(state: State, key: str, status: GauntletStatus) -> list[Gauntlet]:
    """Return a config's gating matches with the given status (running or inconclusive), in start order."""
    tests = (state.gauntlets[name] for name in state.index.open_tests.get(key, ()))
    return [test for test in tests if test.status is status]


def _get_regression_check_name(state: State, key: str) -> str:
    """Return the name of the champion's regression check, which the `watch` controller manages."""
    champion = state.models.get(queries.champion_digest(state, key))
    if champion is None:
        return ""
    regression_check = get_regression_check_name_and_opponent(state, champion)
    if regression_check is None:
        return ""
    name, _ = regression_check
    return name


def list_untested_candidates(state: State, key: str) -> list[str]:
    """Return a config's candidate models that have not had a gating match yet, oldest first."""
    withheld = list_withheld_candidates(state, key)
    waiting = [
        digest
        for digest in queries.candidate_digests(state, key)
        if not get_failed_gauntlets_of_candidate(state.models[digest]) and digest not in withheld
    ]
    if not waiting:
        return []
    undecided = _find_inconclusive_gating_matches(state, key)
    return [digest for digest in waiting if digest not in undecided and is_promotable_file(state, digest)]


def _find_inconclusive_gating_matches(state: State, key: str) -> dict[str, Gauntlet]:
    """Return the latest inconclusive gating match of each candidate that reached the game limit without a decision."""
    config = state.config(key)
    min_games = config.gate.floor_games if config else 0
    tests = {}
    for test in list_open_gating_matches(state, key, GauntletStatus.INCONCLUSIVE):
        if test.spec.floor_games >= min_games and participant_model_digest(test.spec.opponent):
            tests[test.spec.candidate] = test
    return tests


def _list_candidates_to_retest(state: State, key: str, config: GameConfig) -> list[str]:
    """Return the candidates whose failed gating match is due for a retry, newest first."""
    settings_changed_at_ms = get_evaluation_settings_change_time_ms(state, key, config)
    due_candidates = []
    for digest in reversed(queries.candidate_digests(state, key)):
        failures = get_failed_gauntlets_of_candidate(state.models[digest])
        if failures is None or not is_promotable_file(state, digest):
            continue
        delay_ms = RETEST_AFTER_MS << (min(failures.count, MAX_TESTS) - 1)
        is_retry_due = failures.count < MAX_TESTS and state.now_ms >= failures.at_ms + delay_ms
        if is_retry_due or settings_changed_at_ms > failures.at_ms:
            due_candidates.append(digest)
    return due_candidates


def _list_validated_candidates(state: State, key: str, config: GameConfig) -> list[str]:
    candidates = queries.candidate_digests(state, key)
    return [digest for digest in candidates if explain_baseline_check_failure(state, key, config, digest) == ""]


def _promote_first_model_or_start_gating(state: State, key: str, config: GameConfig, validated: list[str]) -> Decision:
    """Promote a config's first model, or start a gating match for the next candidate that passed the baseline check."""
    champion = queries.champion_digest(state, key)
    if not champion:
        evidence = Evidence(kind="initial", note="the first model of its config")
        trusted = [digest for digest in validated if may_skip_gating_match(state, digest)]
        for digest in trusted:
            if not lacks_copy_for_promotion(state, digest):
                return [PromoteModel(key, digest, "", evidence)]
        return UNREACHABLE_CANDIDATE if trusted else NO_FIRST_MODEL
    for digest in validated:
        if needs_no_gating_match(state, config, digest, champion) and is_promotable_file(state, digest):
            return [PromoteModel(key, digest, champion, Evidence(kind=UNGATED, note="gate.promote is `always`"))]

    obstacle = _NO_CANDIDATE
    waiting = list_untested_candidates(state, key)
    if config.training.is_independent:
        # The pipeline may always have a new candidate, which must not keep the model of a user waiting.
        retests = _list_candidates_to_retest(state, key, config)
        waiting += [digest for digest in retests if not is_trained_by_pipeline(state, digest)]
        waiting.sort(key=lambda digest: is_trained_by_pipeline(state, digest))
    for digest in waiting:
        if digest not in validated:
            obstacle = _NO_BASELINE_RESULT
        elif not is_trained_by_pipeline(state, digest) or may_start_gating_match(state, key, config):
            return [_build_gating_match(state, key, config, digest, champion)]
        else:
            obstacle = _NO_MATCH_TIME

    if has_trained_last_generation(state, key):
        # An undecided match would otherwise be extended indefinitely, and the config would never pause.
        return obstacle

    inconclusive_tests = _find_inconclusive_gating_matches(state, key)
    for digest in reversed(validated):
        test = inconclusive_tests.get(digest)
        if test is None or not is_promotable_file(state, digest):
            continue
        if not may_start_routine_match(state, key, config):
            obstacle = _NO_MATCH_TIME
            break
        has_champion_changed = test.spec.opponent != rated_player_name(champion, config)
        if has_champion_changed or test.matches_expired or _describe_changed_conditions(state, config, test):
            return [_build_gating_match(state, key, config, digest, champion)]
        if not is_book_exhausted(state, config, read_test_record(state, test)):
            return [ResumeGauntlet(test.spec.gauntlet, total_games(test.tally) + config.gate.cap_games)]

    for digest in _list_candidates_to_retest(state, key, config):
        if digest in validated:
            return [_build_gating_match(state, key, config, digest, champion)]
    return obstacle


def _build_gating_match(state: State, key: str, config: GameConfig, candidate: str, champion: str) -> Command:
    # A superseded gating match is repeated under a new name.
    names = (generated_ids.build_gating_match_id(key, state.models[candidate], champion, number) for number in count())
    name = next(name for name in names if name not in state.gauntlets and name not in state.plans)
    opponent = rated_player_name(champion, config)
    gate = adapt_gate_to_age(state, key, config.gate)
    test = build_gating_match_command(gate, name, key, candidate, opponent, gate.cap_games)
    origin = build_pipeline_origin(Purpose.GATING, generation=state.models[candidate].generation)
    return AttributedCommand(origin, test)


def _advance_gating_match(state: State, config: GameConfig, test: Gauntlet) -> list[Command]:
    spec = test.spec
    champion = queries.champion_digest(state, spec.config)
    against_champion = spec.opponent == rated_player_name(champion, config)
    if participant_model_digest(spec.opponent) and not against_champion and _is_match_outdated(state, test, champion):
        note = "the champion or its evaluation harness changed during the gating match"
        return [conclude_without_verdict(test, GauntletStatus.SUPERSEDED, note)]
    is_promotable = _can_gating_match_promote_candidate(state, test)
    if against_champion and not is_promotable and state.models[champion].promoted_at_ms > test.started_at_ms:
        # A regression check would otherwise continue as a gating match of the model that was rolled back.
        note = "the opponent was restored as the champion during the match"
        return [conclude_without_verdict(test, GauntletStatus.SUPERSEDED, note)]
    if against_champion and (change := _describe_changed_conditions(state, config, test)):
        note = f"{change} changed during the gating match"
        return [conclude_without_verdict(test, GauntletStatus.SUPERSEDED, note)]
    if is_promotable and lacks_copy_for_promotion(state, spec.candidate):
        return [conclude_without_verdict(test, GauntletStatus.ABANDONED, LOST_CANDIDATE)]
    commands = advance_test(state, config, test)
    for command in commands:
        if isinstance(command, ConcludeGauntlet) and command.verdict == GauntletStatus.ACCEPTED:
            long_enough = command.evidence.games >= config.gate.floor_games
            if against_champion and long_enough and is_promotable and not are_promotions_manual(state):
                return [command, PromoteModel(spec.config, spec.candidate, champion, command.evidence)]
    return commands


def _can_gating_match_promote_candidate(state: State, test: Gauntlet) -> bool:
    """Return False for a former champion, and for a model that `branch rollback` has returned to its branch."""
    candidate = state.models[test.spec.candidate]
    return candidate.config == test.spec.config and candidate.status is not ModelStatus.FORMER


def _describe_changed_conditions(state: State, config: GameConfig, test: Gauntlet) -> str:
    """Name the conditions of a gating match that differ from the current settings, or return "" if none do.

    A candidate must be better under the conditions in which it will be used, so its match restarts after a change.
    """
    setting_name = f"template/{config.gate.stage.template}"
    if not test.conditions:
        setting = state.settings.get(setting_name)
        has_changed = setting is not None and setting.at_ms > test.started_at_ms
        return f"the evaluation template ({setting_name})" if has_changed else ""
    current_conditions = build_current_conditions(state, test.spec.config, config)
    if current_conditions.template != test.conditions.template:
        return f"the evaluation template ({setting_name}) or its code version"
    return "the settings of the evaluation stage" if current_conditions != test.conditions else ""


def _is_match_outdated(state: State, test: Gauntlet, champion: str) -> bool:
    """Return whether the champion or its harness has changed since a gating match started."""
    if participant_model_digest(test.spec.opponent) == champion:
        return True
    model = state.models.get(champion)
    return model is None or model.promoted_at_ms > test.started_at_ms
