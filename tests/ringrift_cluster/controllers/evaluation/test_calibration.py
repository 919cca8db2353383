"""Calibration for programs that report only wins: the opponent's score against itself is the score of an equal
candidate.
"""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.calibration import MIN_GAMES
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.jobs import Job
from statemachine.settings import codec as settings_codec
from statemachine.types import MatchResult, Tally
from tests.support.fleet import Fleet

CONFIG = "hex8_3p"


class OneSided(Fleet):
    """A fleet whose evaluations count the wins of the first player, who has the best seat and wins half at equal
    strength.
    """

    def __init__(self, strength: float, seats_a: int | str | None = None) -> None:
        super().__init__(peers=2, slots=2)
        self.strength, self.rng = strength, Random(1)
        for name in self.state.configs():
            if name != CONFIG:
                config = replace(self.state.configs()[name], enabled=False)
                self.apply(ChangeSetting(f"config/{name}", settings_codec.encode(config)))
        name = self.state.configs()[CONFIG].gate.stage.template
        template = replace(self.state.template(name), seats_a=seats_a)
        self.apply(ChangeSetting(f"template/{name}", settings_codec.encode(template)))

    def _match(self, job: Job) -> CompleteJob:
        params = self.state.work[job.work].spec.params
        games = int(params["games"]) if "games" in params else 6 * int(params["groups"])
        rated = "participant_a" in params
        odds = 10 ** ((self.strength if rated else 0) / 400)
        won = sum(self.rng.random() < odds / (1 + odds) for _ in range(games))
        counts = {"games": games, "wins": won, "losses": games - won}
        if not rated:
            return CompleteJob(job.job, job.fence, counts=counts)
        match = MatchResult(params["participant_a"], params["participant_b"], (Tally(1, 2, won, games - won, 0),))
        return CompleteJob(job.job, job.fence, counts=counts, match=match)

    def first_verdict(self) -> GauntletStatus:
        """Run until a gating match against the champion finishes, and return its status."""
        for _ in range(600):
            self.run_round()
            for test in self.state.gauntlets.values():
                if test.status is not GauntletStatus.RUNNING and "@" in test.spec.opponent:
                    return test.status
        raise AssertionError("no test of a candidate has ended")


def calibrations(fleet: Fleet) -> list[int]:
    return [row.counts["games"] for row in fleet.state.work.values() if row.work.startswith("equal-") and row.counts]


def test_a_stronger_candidate_is_promoted_without_seat_information():
    fleet = OneSided(strength=200)
    assert fleet.first_verdict() is GauntletStatus.ACCEPTED
    assert sum(calibrations(fleet)) >= MIN_GAMES


def test_an_equal_candidate_with_the_better_seat_does_not_pass():
    fleet = OneSided(strength=0)
    assert fleet.first_verdict() is not GauntletStatus.ACCEPTED
    believed = OneSided(strength=0, seats_a=1)
    assert believed.first_verdict() is GauntletStatus.ACCEPTED, "its template says that one seat in three is a third"


def test_a_missing_calibration_result_is_explained():
    fleet = OneSided(strength=200)
    played = fleet._match

    def without_losses(job: Job) -> CompleteJob:
        made = played(job)
        return made if made.match else replace(made, counts={"wins": made.counts["wins"]})

    fleet._match = without_losses
    assert fleet.first_verdict() is GauntletStatus.ABANDONED
    (note,) = {test.evidence.note for test in fleet.state.gauntlets.values() if test.evidence}
    assert any(work in note for work in fleet.state.work if work.startswith("equal-"))
    assert all(count in note for count in ("wins", "losses", "games"))


@pytest.mark.parametrize("seats_a", [1, "both"])
def test_no_calibration_with_known_seats(seats_a):
    fleet = OneSided(200, seats_a)
    fleet.first_verdict()
    assert calibrations(fleet) == []
