"""The verdicts of a strength trend, for runs whose true strengths are known."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.evaluation.trend_points import replace_reference
from statemachine.commands.trends import MAX_POINTS, Trend, TrendVerdict
from tests.support.trends import iter_trends


def collect_verdicts(trends: list[Trend]) -> set[TrendVerdict]:
    return {trend.finding.verdict for trend in trends}


@pytest.mark.system
@pytest.mark.parametrize("conditions", [{}, {"scatter": 50}, {"players": 4}, {"games": 20}, {"seat_bias": 80}], ids=str)
def test_slow_progress_is_neither_a_plateau_nor_a_decline(conditions: dict[str, int]) -> None:
    trends = list(iter_trends([0.2 * generation for generation in range(2_000)], every=20, **conditions))
    assert collect_verdicts(trends) == {TrendVerdict.UNKNOWN, TrendVerdict.IMPROVING}
    assert len(trends[-1].points) == MAX_POINTS


@pytest.mark.system
@pytest.mark.parametrize("seat_bias", [0, 80])
def test_a_plateau_is_reported_until_progress_resumes(seat_bias: int) -> None:
    levels = [50 * min(generation, 10) + 3 * max(generation - 450, 0) for generation in range(520)]
    trends = iter_trends(levels, games=400, every=5, seat_bias=seat_bias)
    verdicts = {trend.generation: trend.finding.verdict for trend in trends}
    assert [verdicts[generation] for generation in (60, 450, 515)] == ["unknown", "plateau", "improving"]


@pytest.mark.system
@pytest.mark.parametrize(("gain", "peak"), [(150, 5), (0.2, 60)])
def test_a_slow_decline_is_reported_before_100_elo_are_lost_and_until_they_are_regained(gain: float, peak: int) -> None:
    losses = [*range(0, 100, 2), *[100] * 30, *[0] * 15]
    levels = [gain * generation for generation in range(peak)] + [gain * peak - loss for loss in losses]
    trends = list(iter_trends(levels, games=400))
    assert TrendVerdict.DECLINING not in collect_verdicts([*trends[:peak], trends[-1]])
    assert collect_verdicts(trends[peak + 48 : -15]) == {TrendVerdict.DECLINING}
    assert trends[-16].finding.change_elo == pytest.approx(-100, abs=40)
    assert levels[int(trends[-16].best)] > max(levels) - 40


@pytest.mark.parametrize("gain", [0, 20, 200])
def test_a_sudden_loss_is_reported_with_its_first_model(gain: int) -> None:
    levels = [gain * generation for generation in range(30)]
    *_, before, after = iter_trends([*levels, levels[-1] - 300], games=400)
    assert before.finding.verdict is not TrendVerdict.DECLINING
    assert (after.finding.verdict, after.best) == (TrendVerdict.DECLINING, before.best)


@pytest.mark.parametrize("generations", [2, 20])
def test_only_an_ungated_champion_is_assumed_to_have_declined_with_the_run(generations: int) -> None:
    *_, trend = iter_trends([0] * 10 + [-80] * generations, games=2_000, scatter=0)
    assert replace_reference(trend, "champion", 30, is_gated=True).finding.peak_elo == 0
    assert replace_reference(trend, "champion", 30, is_gated=False).best_elo > 30
