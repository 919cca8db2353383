"""Reads a gating test or an A/B test, which are stored as different rows, into one record."""

from __future__ import annotations

from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.calibration import Calibration, compute_seat_calibration
from statemachine import generated_ids
from statemachine.commands.origins import Purpose
from statemachine.evaluation.abtests import build_sprt_for_plan
from statemachine.evaluation.equal_time import is_equal_time_test
from statemachine.evaluation.node_comparison import Decider
from statemachine.evaluation.progress import TEST
from statemachine.evaluation.reviews import TwoPlayerTest, get_results_by_node, get_test_name
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.evaluation.sprt import Sprt, build_gauntlet_sprt
from statemachine.evaluation.verdicts import compute_ab_test_verdict, compute_gauntlet_verdict
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.plans import Plan
from statemachine.state import State
from statemachine.tallies import NodeResults, sum_node_results, total_games


class StoppingRule(Struct, frozen=True):
    """When a two-player test ends, and with which verdict."""

    decide: Decider
    #: The verdicts for the first and for the second player. Any other verdict chooses neither.
    decisive_verdicts: tuple[str, ...]
    max_games: int
    #: None if the test plays exactly `max_games` games.
    sprt: Sprt | None


class PlayerTestRecord(Struct, frozen=True):
    """A two-player test and its results so far. It refers to nothing that the state machine can change."""

    row: TwoPlayerTest
    #: The stem of the IDs of the test's work items.
    stem: str
    #: The first player, whose results these are. In a gating test, this is the candidate's digest.
    a: str
    b: str
    results: NodeResults
    rule: StoppingRule
    calibration: Calibration | None = None

    @property
    def name(self) -> str:
        return get_test_name(self.row)

    @property
    def games(self) -> int:
        return total_games(self.results.tally)

    @property
    def verdict(self) -> str:
        """The verdict that the games support, or "" if the test must continue."""
        return self.rule.decide(self.results)

    @property
    def sample(self) -> ScoreSample:
        return self.build_calibrated_sample(self.results)

    def build_calibrated_sample(self, results: NodeResults) -> ScoreSample:
        sample = build_sample(results.tally, results.histogram)
        return sample.calibrate_for_seat_bias(self.calibration.self_play_sample) if self.calibration else sample


def is_background_test(state: State, test: PlayerTestRecord) -> bool:
    """Return whether nothing waits for a test, so that it runs one job at a time at the priority of rating games."""
    row = test.row
    if isinstance(row, Plan):
        return False
    return get_test_origin(row).purpose is Purpose.REGRESSION_CHECK or is_equal_time_test(state, row)


def read_test_record(state: State, row: TwoPlayerTest) -> PlayerTestRecord:
    return _read_ab_test(state, row) if isinstance(row, Plan) else _read_gating_test(state, row)


def _read_gating_test(state: State, row: Gauntlet) -> PlayerTestRecord:
    spec, config = row.spec, state.config(row.spec.config)
    calibration = compute_seat_calibration(state, config, row) if config is not None else None
    decide = partial(compute_gauntlet_verdict, row, calibration.self_play_sample if calibration else None)
    verdicts = GauntletStatus.ACCEPTED, GauntletStatus.REJECTED
    rule = StoppingRule(decide, verdicts, spec.cap_games, build_gauntlet_sprt(row))
    results = NodeResults(row.tally, row.histogram)
    return PlayerTestRecord(row, spec.gauntlet, spec.candidate, spec.opponent, results, rule, calibration)


def _read_ab_test(state: State, row: Plan) -> PlayerTestRecord:
    spec, sprt = row.spec, build_sprt_for_plan(row)
    results = sum_node_results(get_results_by_node(state, row).values())
    deciding_row = row
    if sprt is None and total_games(results.tally) >= spec.games:
        # The games of the other nodes must show the same winner, although they are fewer than the test's length.
        deciding_row = replace(row, spec=replace(spec, games=1))
    rule = StoppingRule(partial(compute_ab_test_verdict, deciding_row), spec.players, spec.games, sprt)
    a, b = spec.players
    return PlayerTestRecord(row, generated_ids.build_meeting_stem(spec.plan, TEST), a, b, results, rule)
