"""A fleet whose models have fixed strengths, and whose nodes all report honest results."""

from __future__ import annotations

import random

from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import Profile
from statemachine.commands.jobs import CompleteJob
from statemachine.evaluation.elo import expected_score
from statemachine.models.registry import participant_model_digest
from statemachine.schema.jobs import Job
from tests.support.fleet import Fleet

#: The Elo of a first model. The baselines have 0.
FIRST_MODEL_ELO = 190
#: The equally likely Elo gains of a model over its parent. With two players, it scores 25%, 50% or 75%.
ELO_GAINS = (-190, 0, 190, 190)


class HealthyFleet(Fleet):
    """A fleet in which each model has a fixed strength, and each game is an independent draw on any node.

    If a whole job had one random score, the nodes would disagree, and the tests would exclude them as faulty.
    """

    def __init__(self, seed: int, profile: Profile | None = Profile.FLEET) -> None:
        super().__init__(peers=0, profile=profile)
        self._rng = random.Random(f"games-{seed}")
        self._elo_by_model: dict[str, float] = {"": 0}

    def _get_elo(self, digest: str) -> float:
        if digest not in self._elo_by_model:
            parent = self.state.models[digest].parent
            elo = self._get_elo(parent) + self._rng.choice(ELO_GAINS) if parent else FIRST_MODEL_ELO
            self._elo_by_model[digest] = elo
        return self._elo_by_model[digest]

    def _match(self, job: Job) -> CompleteJob:
        result = super()._match(job)
        assert result.match is not None
        match = result.match
        elo_a, elo_b = (self._get_elo(participant_model_digest(player)) for player in (match.a, match.b))
        (tally,) = match.tally
        players = tally.seats_a + tally.seats_b
        # In each group, a side plays the single seat as often as it plays all the other seats.
        probabilities = {seats: expected_score(elo_a - elo_b, seats / players) for seats in (1, players - 1)}
        games, groups = result.counts["games"], result.counts["groups"]
        histogram = [0] * len(match.histogram)
        seating_games = games // len(probabilities)
        wins_by_seats = dict.fromkeys(probabilities, 0)
        for _ in range(groups):
            group_wins = 0
            for seats, probability in probabilities.items():
                wins = sum(self._rng.random() < probability for _ in range(seating_games // groups))
                wins_by_seats[seats] += wins
                group_wins += wins
            histogram[2 * group_wins] += 1
        tallies = tuple(
            replace(tally, seats_a=seats, seats_b=players - seats, wins_a=wins, wins_b=seating_games - wins)
            for seats, wins in wins_by_seats.items()
        )
        return replace(result, match=replace(match, tally=tallies, histogram=tuple(histogram)))
