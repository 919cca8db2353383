"""The settings config/KEY: how one game config plays, trains, tests and promotes."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from statemachine.feature_levels import Since
from statemachine.types import Count, Elo, Id, NamePart, Natural, Needs, Params, Priority


class Stage(Struct, frozen=True, forbid_unknown_fields=True):
    """How the work items of one stage are made."""

    template: Id
    params: Params = {}
    #: None is what the template says, or one CPU slot
    needs: Needs | None = None
    priority: Priority = 50
    max_attempts: Annotated[int, Meta(ge=1, le=100)] = 3
    timeout_ms: Natural = 0


#: number of games played: parameters
ParamsByGames = dict[Annotated[int, Meta(ge=0)], Params]


class Selfplay(Struct, frozen=True, forbid_unknown_fields=True):
    stage: Stage
    games_per_job: Annotated[int, Meta(ge=1, le=10**7)] = 50
    #: pending and running items the populator keeps in stock
    stock: Annotated[int, Meta(ge=0, le=1000)] = 2
    #: no more selfplay is queued while this many games wait for a training to use them; 0 is no bound
    ahead_games: Count = 0
    #: about how long a job plays, whatever machine takes it; 0: each plays `games_per_job` games
    job_ms: Annotated[Natural, Since(2)] = 0
    #: by games played: parameters from then on, instead of those of the stage
    params_by_games: Annotated[ParamsByGames, Since(2)] = {}


class Step(Struct, frozen=True, forbid_unknown_fields=True):
    """What is done with games before a training reads them, such as an export."""

    #: the type of its work items
    name: NamePart
    stage: Stage


class Training(Struct, frozen=True, forbid_unknown_fields=True):
    stage: Stage
    #: new games since the last training before the next one
    games_between: Annotated[int, Meta(ge=1, le=10**9)] = 1_000
    #: the newest games that a training reads
    window_games: Annotated[int, Meta(ge=1, le=10**9)] = 5_000
    #: no training is queued while this many candidates wait for their verdict
    max_candidates: Annotated[int, Meta(ge=1, le=100)] = 1
    #: by how many of each hundred games beyond the first `window_games` the window grows at first, later by fewer
    window_growth_percent: Annotated[int, Meta(ge=0, le=100), Since(2)] = 0
    #: optimiser steps that new games allow, instead of the stage's parameter `steps`; 0 leaves that as it is
    steps_per_thousand_games: Annotated[int, Meta(ge=0, le=10**9), Since(2)] = 0
    #: by games played: parameters from then on, instead of those of the stage
    params_by_games: Annotated[ParamsByGames, Since(2)] = {}


class Gate(Struct, frozen=True, forbid_unknown_fields=True):
    """The promotion test: SPRT on groups with a floor and a cap of games."""

    stage: Stage
    elo0: Elo = 0
    elo1: Elo = 70
    alpha_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    beta_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    floor_games: Annotated[int, Meta(ge=2, le=10**6)] = 100
    cap_games: Annotated[int, Meta(ge=2, le=10**6)] = 1_000
    #: groups (openings with all seat rotations) in one evaluation item
    groups_per_job: Annotated[int, Meta(ge=1, le=10**5)] = 25
    baselines: tuple[NamePart, ...] = ("random",)
    baseline_games: Count = 40
    #: how a model is played when it is rated; part of the participant's name
    harness: NamePart = "policy-only"
    #: games that a new champion plays against the one before it, which comes back if it is stronger; 0: none
    watch_games: Annotated[Count, Since(2)] = 400
    #: games that the ratings of the kept champions may take, for each of them; 0: only those against baselines
    rating_games: Annotated[Count, Since(2)] = 600
    #: evaluations in a thousand that another node repeats, to compare the results
    audit_permille: Annotated[int, Meta(ge=0, le=1000), Since(2)] = 10


class GameConfig(Struct, frozen=True, forbid_unknown_fields=True):
    """One row of the improvement loop: config key, its stages and its weight."""

    initial: Stage
    selfplay: Selfplay
    training: Training
    gate: Gate
    enabled: bool = True
    #: seats; games of a group = 2 for two players, 2n for n > 2
    players: Annotated[int, Meta(ge=2, le=8)] = 2
    weight: Annotated[int, Meta(ge=0, le=1000)] = 10
    #: between selfplay and training, in order: the first gets the games, the others and the training the file `data`
    #: that the one before made
    steps: Annotated[tuple[Step, ...], Meta(max_length=8), Since(2)] = ()
    #: what an operator adds to the weight for a while
    boost: Annotated[int, Meta(ge=0, le=6), Since(2)] = 0
    #: no more selfplay is queued while the champion is rated so high; 0: it is never enough
    target_elo: Annotated[int, Meta(ge=0, le=4_000), Since(3)] = 0
    #: prints a game of its files for people who look at it; null: the built-in program, which reads its own
    show: Annotated[Stage | None, Since(3)] = None
    #: answers people who play against a model; null: the built-in program, which plays its own games
    play: Annotated[Stage | None, Since(3)] = None

    @property
    def stages(self) -> dict[str, Stage]:
        """By the type of their items."""
        return {
            "initial": self.initial,
            "selfplay": self.selfplay.stage,
            **{step.name: step.stage for step in self.steps},
            "training": self.training.stage,
            "evaluation": self.gate.stage,
        }
