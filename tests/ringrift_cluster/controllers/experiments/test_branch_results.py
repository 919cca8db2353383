"""Reported results of experiment branches, computed from given champions, games and machine time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS, ExperimentComparison, compare_experiment
from ringrift_cluster.controllers.experiments.branch_snapshots import (
    ConfigProgress,
    ConfigWithBranches,
    group_branches_by_experiment,
)
from ringrift_cluster.controllers.experiments.branch_verdicts import ExperimentOutcome, decide_experiment
from ringrift_cluster.controllers.experiments.comparison import EloComparisonResult
from statemachine.commands.branches import BranchSpec
from statemachine.schema.branches import Branch, BranchStatus, TakeoverUndoRecord
from statemachine.schema.champions import ChampionPeriod, PeriodCause
from statemachine.schema.figures import Spent
from statemachine.schema.matches import PairStanding
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.tallies import ConfigResults
from statemachine.types import Tally
from tests.support.messages import numbers_in
from tests.support.state_machine import digest_of, participant

GAME = "hex8_2p"
STAGE = Stage("play")
CONFIG = GameConfig(STAGE, Selfplay(STAGE), Training(STAGE), Gate(STAGE))
#: Machine hours that the parent had used when its branches started.
BEGAN = 10


class RatedFamily(ConfigWithBranches, frozen=True, kw_only=True):
    table: ConfigResults


def spent(hours: float, cents: float = 0) -> Spent:
    return Spent(round(hours * HOUR_MS), round(cents * HOUR_MS))


def branch(name: str, **more: Any) -> Branch:
    status = more.pop("status", BranchStatus.COMPLETED)
    spec = BranchSpec(f"{GAME}.{name}", GAME, **{"group": name, "machine_ms": 40 * HOUR_MS, **more})
    return Branch(spec, status, seq=100, started_at_ms=1, start=spent(BEGAN, 100), model=digest_of("first"))


def family(branches: Iterable[Branch], champions: str, met: str, ends: str = "", **more: Any) -> RatedFamily:
    """Build a family of branches from compact descriptions.

    In `champions`, `slow:12:a` means that model `a` was the champion of branch `slow` from hour 12. In `met`,
    `a-b:30-10` gives the wins of each player. In `ends`, `slow:20` gives the total machine hours of a config (default:
    50).
    """
    rows = list(branches)
    models, last = {}, {row.branch: row.model for row in rows}
    periods: dict[str, list[ChampionPeriod]] = {key: [] for key in (GAME, *last)}
    for row in rows:
        if row.model and not row.spec.anew:
            periods[row.branch].append(
                ChampionPeriod(row.branch, 1, row.model, 0, 1, PeriodCause.INHERITED, spent=row.start)
            )
    for number, text in enumerate(f":0:first {champions}".split()):
        line, hours, name = text.split(":")
        key, digest = f"{GAME}.{line}".rstrip("."), digest_of(name)
        used = spent(float(hours), 10 * float(hours))
        cause = PeriodCause.ROLLBACK if digest in models else PeriodCause.GATING
        models.setdefault(
            digest, Model(digest, key, number, ModelStatus.FORMER, number, 1, promoted_at_ms=1, spent=used)
        )
        periods[key].append(ChampionPeriod(key, len(periods[key]) + 1, digest, number, 1, cause, spent=used))
        last[key] = digest
    standings = []
    for text in met.split():
        pair, _, score = text.partition(":")
        (a, won), (b, lost) = zip(pair.split("-"), map(int, score.split("-")), strict=True)
        players = [one if one == "random" else participant(one) for one in (a, b)]
        standings.append(PairStanding(GAME, players[0], players[1], (Tally(1, 1, won, lost, 0),)))
    used_hours = {
        f"{GAME}.{line}".rstrip("."): float(hours) for line, hours in (one.split(":") for one in ends.split())
    }
    standing = {
        key: ConfigProgress(spent(hours := used_hours.get(key, 50), 10 * hours), 0, digest)
        for key, digest in last.items()
    }
    table = ConfigResults(GAME, tuple(standings), models, {})
    given = {"priced": False, "populations": {}, "periods": periods, **more}
    return RatedFamily(
        GAME, CONFIG, tuple(rows), standing, {row.branch: [] for row in rows}, models, table=table, **given
    )


def decide(found: RatedFamily, name: str) -> ExperimentOutcome:
    group = group_branches_by_experiment(found.branches)[f"{GAME}.{name}"]
    return decide_experiment(found, group, compare_experiment(found, group, RatingFit(found.table).joint))


def read(found: RatedFamily, name: str = "slow") -> tuple[list[ExperimentComparison], str]:
    outcome = decide(found, name)
    return outcome.comparisons, outcome.next_step


def test_champions_are_compared_at_equal_machine_time() -> None:
    """The parent has since run for 50 hours and has a better champion."""
    found = family(
        [branch("slow")], "slow:15:ours :14:theirs :45:later", "ours-theirs:80-20 later-ours:90-10", "slow:30"
    )
    (reading,), after = read(found)
    assert (reading.at, numbers_in(reading.spent)) == ("machine time", {20})
    assert reading.players == (digest_of("ours"), digest_of("theirs"))
    assert (reading.comparison.about, reading.comparison.verdict) == ("champions", "better")
    assert all(name in reading.comparison.sentence for name in ("g1", "slow", "g2", GAME))
    assert "ringrift-node branch promote hex8_2p slow --reason" in after


def test_a_model_that_was_rolled_back_is_not_compared_as_the_champion_of_that_time() -> None:
    champions = "slow:15:ours :12:theirs :14:undone :16:theirs :45:later"
    (reading,), _ = read(family([branch("slow")], champions, "ours-theirs:80-20 ours-undone:90-10", "slow:30"))
    assert reading.players == (digest_of("ours"), digest_of("theirs"))


def test_before_a_branch_has_a_champion_of_its_own_both_have_the_same() -> None:
    found = family([branch("slow", status=BranchStatus.RUNNING)], "", "")
    (reading,), after = read(found)
    assert reading.players == (digest_of("first"), digest_of("first"))
    assert (reading.comparison.verdict, reading.comparison.difference) == ("undecided", 0)
    assert "slow" in after


def test_a_shared_champion_that_one_run_has_replaced_is_not_described_as_current() -> None:
    (current,), _ = read(family([branch("slow")], "", "", "slow:30"))
    (earlier,), _ = read(family([branch("slow")], ":45:later", "later-first:90-10", "slow:30"))
    assert earlier.players == current.players
    assert earlier.comparison.sentence != current.comparison.sentence
    assert "g0" in earlier.comparison.sentence


def test_an_inherited_champion_is_labelled_as_inherited() -> None:
    (reading,), _ = read(family([branch("slow")], ":14:theirs", "theirs-first:80-20", "slow:30"))
    assert (reading.players, reading.comparison.verdict) == ((digest_of("first"), digest_of("theirs")), "worse")
    assert all(name in reading.comparison.sentence for name in ("g0", "g1", "slow"))


def test_unconnected_champions_are_not_compared_and_play_next() -> None:
    made, after = read(family([branch("slow")], "slow:15:ours :14:theirs", "theirs-first:60-40"))
    assert (made, bool(after)) == ([], True)


def test_a_from_scratch_branch_is_compared_only_with_its_control_run() -> None:
    runs = [branch("wide", anew=True), branch("wide-control", group="wide", control=True, anew=True)]
    met = "ours-control:50-50 theirs-control:99-1"
    (reading,), _ = read(family(runs, "wide:15:ours wide-control:12:control :14:theirs", met), "wide")
    assert reading.players == (digest_of("ours"), digest_of("control"))
    assert (reading.comparison.verdict, reading.comparison.difference) == ("undecided", 0)


def test_a_branch_without_a_champion_is_reported() -> None:
    runs = [branch("wide", anew=True, status=BranchStatus.RUNNING)]
    found = family([replace(runs[0], model="")], "", "")
    made, after = read(found, "wide")
    assert made == []
    assert "hex8_2p.wide" in after


def test_comparison_at_equal_cost_may_use_other_champions() -> None:
    """Every machine has a price, and the branch ran on more expensive machines."""
    found = family([branch("slow")], "slow:15:ours :14:early :30:late", "ours-early:80-20 late-ours:70-30", priced=True)
    assert [one.at for one in read(found)[0]] == ["machine time"]
    key = f"{GAME}.slow"
    dear = replace(found, standings={**found.standings, key: replace(found.standings[key], spent=spent(25, 500))})
    at_time, at_cost = read(dear)[0]
    assert (numbers_in(at_time.spent), at_time.comparison.verdict) == ({15}, "better")
    assert (at_cost.at, numbers_in(at_cost.spent), at_cost.comparison.verdict) == ("cost", {400}, "worse")
    assert "branch promote" not in read(dear)[1]


@pytest.fixture
def several() -> RatedFamily:
    """Build three runs per setting, where the changed runs win 90 % of their games against the others."""
    runs = [branch(f"fast-{n}", group="fast") for n in (1, 2, 3)]
    runs += [branch(f"fast-control-{n}", group="fast", control=True) for n in (1, 2, 3)]
    champions = " ".join(f"fast-{n}:12:ours{n} fast-control-{n}:12:theirs{n}" for n in (1, 2, 3))
    met = " ".join(f"ours{n}-theirs{m}:{95 - 5 * n}-10 ours{n}-random:95-5" for n in (1, 2, 3) for m in (1, 2, 3))
    return family(runs, champions, met)


def test_repeated_runs_allow_a_comparison_of_settings(several: ConfigWithBranches) -> None:
    (reading,), _ = read(several, "fast")
    assert (reading.comparison.about, reading.comparison.verdict) == ("settings", "better")
    assert numbers_in(reading.spent) == {40}
    assert "fast" in reading.comparison.sentence
    assert reading.spent in reading.comparison.sentence


def test_finished_runs_have_a_verdict_and_running_ones_have_none(several: ConfigWithBranches) -> None:
    assert decide(several, "fast").verdict == "better"
    rows = (replace(several.branches[0], status=BranchStatus.RUNNING), *several.branches[1:])
    assert decide(replace(several, branches=rows), "fast").verdict == ""


def test_runs_without_a_significant_difference_state_the_largest_plausible_one(several: ConfigWithBranches) -> None:
    rows = several.table.standings
    close = tuple(replace(row, tally=(Tally(1, 1, 50 + n, 50, 0),)) for n, row in enumerate(rows))
    outcome = decide(replace(several, table=replace(several.table, standings=close)), "fast")
    comparison = outcome.comparisons[0].comparison
    (bound,) = numbers_in(outcome.verdict)
    assert comparison.verdict == "undecided"
    assert 0 <= bound - max(-comparison.low, comparison.high) < 10


@pytest.mark.parametrize(("low", "high"), [(-95, 12), (-12, 95)])
def test_no_difference_covers_the_larger_of_the_possible_loss_and_gain(low: int, high: int) -> None:
    found = family([branch("slow")], "", "")
    comparison = EloComparisonResult((low + high) // 2, low, high, (3, 3), "settings", "undecided", "")
    (group,) = group_branches_by_experiment(found.branches).values()
    outcome = decide_experiment(found, group, [ExperimentComparison("machine time", "", comparison)])
    assert (numbers_in(outcome.verdict), outcome.result) == ({100}, "inconclusive")


def test_beating_only_the_starting_model_does_not_advise_a_promotion() -> None:
    outcome = decide(family([branch("slow")], "slow:15:ours", "ours-first:80-20"), "slow")
    assert outcome.comparisons[0].comparison.verdict == "better"
    assert (outcome.verdict == "better", outcome.result) == (False, "inconclusive")
    assert "branch promote" not in outcome.next_step


def test_a_branch_that_has_failed_is_not_advised() -> None:
    found = family([branch("slow", status=BranchStatus.FAILED)], "slow:15:ours :14:theirs", "ours-theirs:80-20")
    outcome = decide(found, "slow")
    assert (outcome.verdict, outcome.result, "branch promote" in outcome.next_step) == ("better", "inconclusive", False)


@pytest.mark.parametrize("key", ["fast-2", "fast-control-3"])
def test_a_run_without_a_trained_model_prevents_a_verdict(several: RatedFamily, key: str) -> None:
    untrained = replace(several.standings[f"{GAME}.{key}"], has_trained=False)
    outcome = decide(replace(several, standings={**several.standings, f"{GAME}.{key}": untrained}), "fast")
    assert (outcome.comparisons, outcome.result, key in outcome.verdict) == ([], "abandoned", True)


def test_a_run_that_ended_early_is_left_out(several: ConfigWithBranches) -> None:
    rows = [replace(row, status=BranchStatus.FAILED) if "-1" in row.branch else row for row in several.branches]
    (reading,), _ = read(replace(several, branches=tuple(rows)), "fast")
    assert reading.comparison.runs == (2, 2)


def test_a_taken_over_branch_is_compared_with_what_its_parent_had_before() -> None:
    found = family([branch("slow")], "slow:15:ours :14:theirs", "ours-theirs:80-20")
    before = read(found)[0][0].comparison
    ours = digest_of("ours")
    moved = replace(found.table.models[ours], config=GAME, spent=spent(50, 500))
    taken = TakeoverUndoRecord(9, digest_of("theirs"), ours, {}, BranchStatus.COMPLETED, found.table.models[ours])
    row = replace(found.branches[0], status=BranchStatus.TAKEN_OVER, taken_over=taken)
    standings = {**found.standings, GAME: replace(found.standings[GAME], spent=spent(90, 900), champion=ours)}
    table = replace(found.table, models={**found.table.models, ours: moved})
    (reading,), after = read(replace(found, branches=(row,), standings=standings, models=table.models, table=table))
    assert (numbers_in(reading.spent), reading.comparison) == ({40}, before)
    assert after == ""
