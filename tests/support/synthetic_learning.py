"""A fleet with synthetic model strengths: a run gains 200 ln(1 + 200 x speed x time) Elo over its machine time.

The speed is exp(-2 d^2), where d is the distance from the best learning rate in decades. Identical runs vary by 40 Elo.
"""

from __future__ import annotations

import math
from random import Random
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ringrift_cluster.controllers.experiments.population_rules import draw_initial_setting_values, parse_setting_range
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.branches import BranchSpec
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.populations import StartPopulation
from statemachine.evaluation.elo import expected_score
from statemachine.models.registry import participant_model_digest
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.populations import Population
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.types import MatchResult, Tally
from tests.support.fleet import Fleet

GAME = "connect4_2p"
RATE = "training.stage.params.learning_rate"
NAME = f"{GAME}.rates"
#: The duration of each job type, in two-second turns.
TURNS = {"selfplay": 4, "training": 2, "evaluation": 1, "audit": 1, "initial": 1}
TURN_MS = 2_000
GAMES_A_JOB = 384
BEST_RATE = 1e-3
SPREAD = 40


class Skill(NamedTuple):
    learnt: float = 0.0
    luck: float = 0.0

    @property
    def elo(self) -> float:
        return 200 * math.log(1 + 200 * self.learnt) + self.luck


class Learners(Fleet):
    """Four machines that train on one game. A run plays `games` games in its total machine time."""

    def __init__(self, seed: int, games: int = 100_000, rate: float = BEST_RATE) -> None:
        self.rng = Random(seed)
        self.games = games
        self.skills: dict[str, Skill] = {}
        self.turns: dict[str, int] = {}
        super().__init__(peers=4)
        for key, config in dict(self.state.configs()).items():
            self._change(key, _learning(config, rate) if key == GAME else replace(config, enabled=False))
        while not queries.champion_digest(self.state, GAME):
            self.run_round()

    def _change(self, key: str, config: GameConfig) -> None:
        self.apply_command(ChangeSetting(f"config/{key}", settings_codec.encode(config)))

    def apply_command(self, command: Command) -> None:
        (answer,) = self.apply(command)
        assert type(answer).__name__ == "Done", answer

    @property
    def population(self) -> Population:
        return self.state.populations[NAME]

    def start(self, members: int, machine_ms: int, text: str = "1e-4..1e-2,log", seed: int = 1) -> None:
        """Start a population that varies the learning rate, with a total budget of `machine_ms`."""
        rates = draw_initial_setting_values(parse_setting_range(RATE, text), members, Random(seed))
        changes = [{RATE: msgspec.json.encode(rate).decode()} for rate in rates]
        specs = (BranchSpec(f"{NAME}-{n}", GAME, "rates", one, shares_games=True) for n, one in enumerate(changes, 1))
        self.apply_command(StartPopulation(tuple(specs), {RATE: text}, machine_ms, seed))

    def elo(self, config: str) -> float:
        """Return the true rating of a config's champion."""
        return self.skills[queries.champion_digest(self.state, config)].elo

    def run_round(self) -> None:
        while self.run_policies(step_ms=0):
            pass
        for job in self.list_live_jobs():
            if job.job not in self.turns:
                self.turns[job.job] = 0
                self.apply(ReportJob(job.job, job.fence, "running"), step_ms=0)
        self.send_heartbeats(step_ms=TURN_MS)
        for job in self.list_live_jobs():
            self.turns[job.job] += 1
            if job.desired is Desired.STOP:
                self.apply(FailJob(job.job, job.fence, "stopped", "it was told to"), step_ms=0)
            elif self.turns[job.job] >= TURNS[job.work_type]:
                self.apply(self.result(job), step_ms=0)

    def _model(self, job: Job) -> CompleteJob:
        done = super()._model(job)
        spec = self.state.work[job.work].spec
        skill = next((self.skills[one.digest] for one in spec.inputs if one.name == "init"), Skill())
        if spec.work_type == "training":
            new = int(spec.params["games_seen"]) - self.state.totals[job.config].games_at_training
            away = math.log10(float(spec.params["learning_rate"]) / BEST_RATE)
            luck = self.rng.gauss(0, SPREAD * math.sqrt(new / self.games))
            skill = Skill(skill.learnt + math.exp(-2 * away**2) * new / self.games, skill.luck + luck)
        self.skills[done.outputs[0].digest] = skill
        return done

    def _match(self, job: Job) -> CompleteJob:
        done = super()._match(job)
        assert done.match is not None
        a, b = (
            self.skills[digest].elo if (digest := participant_model_digest(one)) else 0.0
            for one in (done.match.a, done.match.b)
        )
        won = [sum(self.rng.random() < expected_score(a - b) for _ in range(2)) for _ in range(done.counts["groups"])]
        histogram = (won.count(0), 0, won.count(1), 0, won.count(2))
        tally = Tally(seats_a=1, seats_b=1, wins_a=sum(won), wins_b=2 * len(won) - sum(won), draws=0)
        return replace(done, match=MatchResult(done.match.a, done.match.b, (tally,), histogram))


def _learning(config: GameConfig, rate: float) -> GameConfig:
    """Give selfplay four fifths of the machines, as in a large cluster."""
    stage = config.training.stage
    training = replace(
        config.training,
        games_between=4 * GAMES_A_JOB,
        window_games=16 * GAMES_A_JOB,
        params_by_games={},
        # A job takes the same time for any number of games, so larger jobs would be free.
        fixed_sizes=("games_per_job",),
        stage=replace(stage, params={**stage.params, "learning_rate": str(rate)}),
    )
    return replace(config, training=training, selfplay=replace(config.selfplay, ahead_games=0))
