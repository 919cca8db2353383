"""A run of a game with chance on one CPU slot, whose models gain little beside the luck of a match."""

from __future__ import annotations

from statistics import fmean
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.extensions.learner.growth_limits import enable_growth
from statemachine import queries
from statemachine.champions.periods import list_champion_periods
from statemachine.commands.jobs import CompleteJob
from statemachine.models.registry import participant_model_digest
from statemachine.schema.champions import ROLLBACK_CAUSES
from statemachine.schema.jobs import Job
from statemachine.settings.game_configs import GameConfig
from statemachine.types import MatchResult
from tests.simulation.generations.simulation import GenerationsSimulation
from tests.simulation.generations.workloads import KEY, Workload
from tests.simulation.scheduling.throughput import ProgramCosts
from tests.support.lucky_pairs import draw_pairs, tally_pairs

#: The gain of the first training job, which learns the basics of the game.
FIRST_GAIN_ELO = 300
SCATTER_ELO = 5
DECISIVE_SHARE = 0.25
START_S = 1.5


def build_config(games_between: int) -> GameConfig:
    """Return the config of a game with chance, with generations that start at this size."""
    facts = OpenSpielGameProperties("game", "Game", players=2, actions=2, position_bytes=500, plies=50, has_luck=True)
    sizes = replace(
        openspiel_settings.choose_default_hyperparameters(facts),
        games_per_job=games_between // 2,
        games_between=games_between,
        window_games=games_between,
    )
    config = openspiel_settings.build_openspiel_game_config(facts, sizes)
    return enable_growth(config, sizes, facts.cells)


class RunReport(NamedTuple):
    promotions: int
    rollbacks: int
    alerts: set[str]
    #: The mean over all generations of the Elo by which the champion trails the line of training.
    champion_lag_elo: float
    #: The mean number of training jobs between the model of a self-play job and the newest model.
    selfplay_lag: float
    match_share: float


class LuckyRun(GenerationsSimulation):
    """A match game takes as long as a self-play game, or half as long against a baseline."""

    def __init__(self, config: GameConfig, seed: int, gain_elo: float, game_s: float) -> None:
        costs = ProgramCosts(START_S, game_s, game_s, read_game_s=game_s / 10, save_s=3)
        templates = openspiel_settings.build_openspiel_job_templates()
        super().__init__(Workload(config, templates, costs, game_bytes=1_000), seed, SCATTER_ELO)
        self.draw_elo_gain = lambda training_jobs: gain_elo if training_jobs else FIRST_GAIN_ELO
        self._dice = np.random.default_rng(seed)
        self._selfplay_lags: list[int] = []
        self._match_s = 0.0
        self.add_nodes(1)

    def train(self, generations: int) -> RunReport:
        champion_lags = []
        for _ in range(generations):
            self.run_generations(1)
            champion = self.truths.get(queries.champion_digest(self.state, KEY))
            if champion is not None and champion.training_jobs:
                champion_lags.append(self.head.learned_elo - champion.learned_elo)
        periods = list_champion_periods(self.state, [KEY])[KEY]
        rollbacks = sum(period.cause in ROLLBACK_CAUSES for period in periods)
        return RunReport(
            len(periods) - 1 - rollbacks,
            rollbacks,
            set(self.alert_counts),
            fmean(champion_lags),
            fmean(self._selfplay_lags),
            self._match_s / self.elapsed_s,
        )

    def _start_job(self, job: Job) -> None:
        super()._start_job(job)
        if job.work_type == "evaluation":
            self._match_s += self._remaining_s[job.job][1]
        elif job.work_type == "selfplay":
            player = self.truths[self.state.work[job.work].spec.model]
            self._selfplay_lags.append(self.head.training_jobs - player.training_jobs)

    def _compute_work_s(self, job: Job) -> float:
        has_baseline = self.state.work[job.work].spec.params.get("participant_b") == "random"
        return super()._compute_work_s(job) / (2 if has_baseline else 1)

    def _match(self, job: Job) -> CompleteJob:
        params = self.state.work[job.work].spec.params
        names, pairs = (params["participant_a"], params["participant_b"]), int(params["groups"])
        elo_a, elo_b = (self._get_elo(participant_model_digest(name)) for name in names)
        histogram = draw_pairs(self._dice, elo_a - elo_b, DECISIVE_SHARE, pairs)
        result = MatchResult(*names, tally_pairs(histogram), histogram)
        return CompleteJob(job.job, job.fence, counts={"games": 2 * pairs, "groups": pairs}, match=result)
