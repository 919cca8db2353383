"""Only a loss that is large beyond the error of its match is a collapse."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.large_losses import LossSize, judge_loss_size
from statemachine.evaluation.samples import build_sample
from statemachine.tallies import total_games
from statemachine.types import Tally
from tests.support.growth import KEY, GrowingFleet
from tests.support.state_machine import change_setting


@pytest.mark.parametrize(
    ("tally", "can_play_on", "size"),
    [
        (Tally(1, 1, 879, 1_053, 0), False, LossSize.SMALL),
        (Tally(1, 1, 250, 490, 0), False, LossSize.UNCERTAIN),
        (Tally(1, 1, 200, 540, 0), False, LossSize.LARGE),
        (Tally(1, 1, 15, 85, 0), True, LossSize.LARGE),
        (Tally(1, 1, 3, 17, 0), True, LossSize.UNCERTAIN),
        (Tally(1, 1, 3, 17, 0), False, LossSize.LARGE),
        (Tally(1, 1, 0, 4, 0), False, LossSize.UNCERTAIN),
        (Tally(1, 3, 200, 800, 0), False, LossSize.SMALL),
        (Tally(1, 3, 11, 189, 0), True, LossSize.LARGE),
    ],
)
def test_a_large_loss_is_significantly_more_than_100_elo(tally: Tally, can_play_on: bool, size: LossSize) -> None:
    assert judge_loss_size(build_sample((tally,), ()), can_play_on=can_play_on) is size


@pytest.mark.parametrize(
    ("pacing", "cap_games", "plays_on"),
    [("independent", 400, True), ("independent", 60, False), ("lockstep", 400, False)],
)
def test_a_lost_match_continues_while_it_may_reveal_a_collapse(pacing: str, cap_games: int, plays_on: bool) -> None:
    fleet = GrowingFleet(None)
    fleet.gating_score = 1
    fleet.change_config(
        training=replace(fleet.config.training, pacing=pacing, fixed_sizes=("groups_per_job",)),
        gate=replace(fleet.config.gate, groups_per_job=10, cap_games=cap_games),
    )
    # Without groups, the scores vary as much as those of independent games.
    complete_job = fleet.result

    def complete_job_without_groups(job):
        result = complete_job(job)
        return replace(result, match=replace(result.match, histogram=())) if result.match else result

    fleet.result = complete_job_without_groups
    fleet.apply(change_setting("template/evaluation", replace(fleet.state.template("evaluation"), seats_a=1)))
    fleet.run_until(lambda: any(test.finished_at_ms for test in fleet.state.gauntlets.values()))
    test = next(iter(fleet.state.gauntlets.values()))
    lines = fleet.state.training_lines[KEY]
    assert test.status == "rejected"
    assert (total_games(test.tally) > 100) is plays_on
    assert (lines.collapse is not None) is plays_on
    assert not lines.sound
