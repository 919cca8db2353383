"""The true strength of each model, and how training changes it."""

from __future__ import annotations

import math
import random
from dataclasses import dataclass

#: The Elo that an early training job adds. Most gains are too small for a promotion.
ELO_GAINS = (-60, 0, 0, 150)
COLLAPSE_ELO = 300
#: The documented minimum size of a collapse, and the size of a decline that must be reported.
LARGE_LOSS_ELO = 100
BASELINE_ELO = -400


@dataclass(frozen=True, slots=True)
class Weights:
    """The truth about a model, which the cluster cannot see."""

    elo: int = 0
    #: The training state that belongs to these weights, or empty if there is none.
    state: str = ""
    #: The width of a network that can grow, or 0 for any other network.
    channels: int = 0
    #: The model from which training started.
    parent: str = ""
    #: The number of training jobs behind the model.
    training_jobs: int = 0
    #: The part of `elo` that the model's descendants do not inherit.
    scatter_elo: int = 0

    @property
    def trend_elo(self) -> int:
        return self.elo - self.scatter_elo


@dataclass(slots=True)
class LearningCurve:
    """The effect of a training job. A directed scenario changes these values to decide which models win."""

    elo_gains: tuple[int, ...] = ELO_GAINS
    #: The number of training jobs after which the gains have halved.
    halving_jobs: float = math.inf
    #: The standard deviation of a model's strength around the trend.
    scatter_elo: int = 0
    #: The chance that a job loses `COLLAPSE_ELO`, however small the gains have become.
    collapse_chance: float = 0
    #: The best rating of a network that can grow, and how far a training job stays below it.
    elo_per_channel: int = 20
    elo_shortfalls: tuple[int, ...] = (0, 0, 400)

    def draw_trained_weights(self, rng: random.Random, parent: str, initial: Weights, state: str) -> Weights:
        if initial.channels:
            trend_elo = self.elo_per_channel * initial.channels - rng.choice(self.elo_shortfalls)
        elif self.collapse_chance and rng.random() < self.collapse_chance:
            trend_elo = initial.trend_elo - COLLAPSE_ELO
        else:
            gain_elo = rng.choice(self.elo_gains) / (1 + initial.training_jobs / self.halving_jobs)
            trend_elo = initial.trend_elo + round(gain_elo)
        scatter_elo = round(rng.gauss(0, self.scatter_elo)) if self.scatter_elo else 0
        return Weights(trend_elo + scatter_elo, state, initial.channels, parent, initial.training_jobs + 1, scatter_elo)


def compute_expected_score(elo: float) -> float:
    return 1 / (1 + 10 ** (-elo / 400))
