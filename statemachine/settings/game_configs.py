"""The settings config/KEY, which define a game config's self-play, training, evaluation and promotion."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from statemachine.feature_levels import (
    ADAPTIVE_TRAINING,
    AUTOMATIC_DEPTH,
    CHAINED_WORK,
    EVALUATION_ONLY_CONFIGS,
    FAIR_SHARE_SETTINGS,
    HIGH_TARGETS,
    INDEPENDENT_STAGES,
    JOB_REPLACEMENT,
    MATCH_AUDITS,
    MATURE_GATES,
    NETWORK_GROWTH,
    NODE_REVIEWS,
    RATING_GAMES,
    REGRESSION_CHECKS,
    SHOW_AND_PLAY_STAGES,
    SPEED_MEASUREMENT,
    STAGES_AFTER_TRAINING,
    TARGET_ELO,
    UNGATED_PROMOTION,
)
from statemachine.quantities import DURATION, LONG_DURATION
from statemachine.types import Count, Elo, Id, NamePart, Natural, Needs, Params, PlayerCount, Priority
from statemachine.versioned_structs import NarrowerBelowLevel, SinceLevel


class Stage(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings from which the work items of one pipeline stage are created."""

    #: The name of the job template (setting template/NAME) that starts the stage's program.
    template: Id
    #: Parameters of the stage's work items, such as hyperparameters. They override the template's defaults.
    params: Params = {}
    #: Resource requirements. Default: those of the template, or one CPU slot if the template has none.
    needs: Needs | None = None
    #: Priority of the stage's work items. Items with a higher priority are scheduled first.
    priority: Priority = 50
    #: Number of failed attempts after which a work item fails permanently.
    max_attempts: Annotated[int, Meta(ge=1, le=100)] = 3
    #: Time limit of a job. If 0, `timing.timeout_ms` applies.
    timeout_ms: Annotated[Natural, LONG_DURATION] = 0


#: The deepest search that the built-in programs accept.
MAX_SIMULATIONS = 4_096
#: Maps a number of games played to the parameters that apply from that number on.
ParamsByGames = dict[Annotated[int, Meta(ge=0)], Params]
#: The fields that the cluster can adjust. `games_per_job` stands for both sizes of a job, including `job_ms`.
SizeName = Literal[
    "ahead_games",
    "games_between",
    "games_per_job",
    "groups_per_job",
    "steps_per_thousand_games",
    "stock",
    "window_games",
]


class Selfplay(Struct, frozen=True, forbid_unknown_fields=True):
    #: The stage that plays games.
    stage: Stage
    #: Number of games per self-play job, unless `job_ms` is set.
    games_per_job: Annotated[int, Meta(ge=1, le=10**7)] = 50
    #: The target number of pending and running self-play items.
    stock: Annotated[int, Meta(ge=0, le=1000)] = 2
    #: Self-play is not queued while this many games are waiting to be used for training. Use 0 for no limit.
    ahead_games: Count = 0
    #: The target duration of a job on any machine. If 0, every job plays `games_per_job` games.
    job_ms: Annotated[Natural, DURATION, SinceLevel(SPEED_MEASUREMENT)] = 0
    #: Parameters that override those of the stage once the given number of games has been played.
    params_by_games: Annotated[ParamsByGames, SinceLevel(ADAPTIVE_TRAINING)] = {}
    #: The model that plays the games: the `champion`, or the `newest` model that has passed its baseline check. New
    #: configs of the built-in programs have `newest`.
    played_by: Annotated[Literal["champion", "newest"], SinceLevel(INDEPENDENT_STAGES)] = "champion"
    #: If not 0, the cluster chooses the search depth of the built-in self-play, from the stage's `simulations` up to
    #: this number. Setting only `simulations` resets this field to 0.
    max_simulations: Annotated[int, Meta(ge=0, le=MAX_SIMULATIONS), SinceLevel(AUTOMATIC_DEPTH)] = 0


class Step(Struct, frozen=True, forbid_unknown_fields=True):
    """An additional stage before or after training, such as a shuffle of the games or an export of the model."""

    #: The work type of the stage's items.
    name: NamePart
    #: The stage that runs the step's program.
    stage: Stage


class Training(Struct, frozen=True, forbid_unknown_fields=True):
    #: The stage that trains a candidate model.
    stage: Stage
    #: Number of new games required between two training runs.
    games_between: Annotated[int, Meta(ge=1, le=10**9)] = 1_000
    #: Number of most recent games that a training job reads: the size of the replay buffer.
    window_games: Annotated[int, Meta(ge=1, le=10**9)] = 5_000
    #: Training is not queued while this many candidate models await a gating decision. Applies only if `pacing` is
    #: `lockstep`.
    max_candidates: Annotated[int, Meta(ge=1, le=100)] = 1
    #: How fast the training window grows once more than `window_games` games have been played. At first, it grows by
    #: this percentage of the additional games, and later more slowly.
    window_growth_percent: Annotated[int, Meta(ge=0, le=100), SinceLevel(ADAPTIVE_TRAINING)] = 0
    #: Optimizer steps per 1,000 new games, which overrides the stage's `steps` parameter. Use 0 to keep that parameter.
    steps_per_thousand_games: Annotated[int, Meta(ge=0, le=10**9), SinceLevel(ADAPTIVE_TRAINING)] = 0
    #: Parameters that override those of the stage once the given number of games has been played.
    params_by_games: Annotated[ParamsByGames, SinceLevel(ADAPTIVE_TRAINING)] = {}
    #: With `lockstep`, training waits for the gate, and all sizes are constant. With `independent`, which new configs
    #: have, no stage waits for a match, and the sizes are initial values that the cluster adjusts to its machines.
    pacing: Annotated[Literal["lockstep", "independent"], SinceLevel(INDEPENDENT_STAGES)] = "lockstep"
    #: The sizes that stay constant although `pacing` is `independent`. Setting a size with `configs set` or in
    #: `ringrift.toml` adds it to this list.
    fixed_sizes: Annotated[tuple[SizeName, ...], SinceLevel(INDEPENDENT_STAGES)] = ()

    @property
    def is_independent(self) -> bool:
        """Whether the stages run independently of each other."""
        return self.pacing == "independent"

    def is_automatic(self, size: SizeName) -> bool:
        """Return whether the cluster adjusts a size of the config."""
        return self.is_independent and size not in self.fixed_sizes


class Gate(Struct, frozen=True, forbid_unknown_fields=True):
    """Settings of the gating test: an SPRT on groups of games, with a minimum and a maximum number of games."""

    #: The stage that plays games between two players.
    stage: Stage
    #: The candidate's Elo gain under the null hypothesis of the SPRT. If the test accepts this hypothesis, the
    #: candidate is rejected.
    elo0: Elo = 0
    #: The candidate's Elo gain under the alternative hypothesis of the SPRT. If the test accepts this hypothesis, the
    #: candidate is promoted.
    elo1: Elo = 70
    #: Probability of promoting a candidate whose true gain is `elo0`.
    alpha_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    #: Probability of rejecting a candidate whose true gain is `elo1`.
    beta_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    #: Minimum number of games before a gating test is decided.
    floor_games: Annotated[int, Meta(ge=2, le=10**6)] = 100
    #: Number of games after which an undecided gating test yields to untested candidates. The test can resume later.
    cap_games: Annotated[int, Meta(ge=2, le=10**6)] = 1_000
    #: Number of groups per evaluation item. A group is one opening played with all seat rotations.
    groups_per_job: Annotated[int, Meta(ge=1, le=10**5)] = 25
    #: Fixed opponents that anchor the ratings.
    baselines: tuple[NamePart, ...] = ("random",)
    #: Number of games that a new champion plays against each baseline, unless the result is certain.
    baseline_games: Count = 40
    #: The search settings with which a model plays its rated games, such as `policy-only` or `gumbel-mcts:64`. They
    #: follow the `@` in the player's name.
    harness: NamePart = "policy-only"
    #: Number of games in a new champion's regression check against its predecessor, which is restored if it is
    #: stronger. A model plays at most as many games for the strength trend. Use 0 to disable both.
    watch_games: Annotated[Count, SinceLevel(REGRESSION_CHECKS)] = 400
    #: Maximum number of rating games per retained champion. If 0, only games against baselines are played.
    rating_games: Annotated[Count, SinceLevel(RATING_GAMES)] = 600
    #: Number of evaluations per 1,000 that are repeated on another node to compare the results.
    audit_permille: Annotated[int, Meta(ge=0, le=1000), SinceLevel(MATCH_AUDITS)] = 10
    #: `test` promotes a candidate that wins its gating test. `always` promotes every candidate that can play, without
    #: a gating test; a regression then raises an alert instead of causing a rollback.
    promote: Annotated[Literal["test", "always"], SinceLevel(UNGATED_PROMOTION)] = "test"
    #: If true, the verdict of a gating test or sequential A/B test must hold without the games of any one node. If
    #: false, this is required only for nodes with unusual results, which takes fewer games.
    leave_one_out: Annotated[bool, SinceLevel(NODE_REVIEWS)] = False
    #: Once the config has this many games, the pipeline's gating tests halve the distance from `elo0` to `elo1`, and
    #: get four times `cap_games`. A mature network gains little with each generation. Use 0 to keep both values.
    mature_games: Annotated[Count, SinceLevel(MATURE_GATES)] = 0


class Network(Struct, frozen=True, forbid_unknown_fields=True):
    """When and how far the network of the built-in programs grows."""

    #: The maximum width of the network.
    max_channels: Annotated[int, Meta(ge=1, le=512)]
    #: The maximum number of residual blocks.
    max_blocks: Annotated[int, Meta(ge=0, le=64)]
    #: If `on`, a larger network is trained when promotions stall. It becomes the champion if it wins at equal thinking
    #: time.
    growth: Literal["on", "off"] = "on"
    #: Promotions have stalled when this many candidates have played a gating test without a promotion. In a long run,
    #: a quarter of all generations is required, up to four times this number. Progress in the strength trend
    #: prevents growth. After 100 generations, the trend must show a plateau of at least this many generations.
    stall_candidates: Annotated[int, Meta(ge=1, le=1000)] = 5
    #: The machine time that one attempt may use, as a percentage of the machine time that the config has used before.
    attempt_percent: Annotated[int, Meta(ge=1, le=1000)] = 75


class GameConfig(Struct, frozen=True, forbid_unknown_fields=True):
    """The training pipeline of one config: its stages and its scheduling weight."""

    #: The stage that creates the first model.
    initial: Stage
    #: How games are generated.
    selfplay: Selfplay
    #: When and on which games a model is trained.
    training: Training
    #: How a candidate model is tested against the champion.
    gate: Gate
    #: If false, the training pipeline queues no work for the config. Tests and tournaments still run.
    enabled: bool = True
    #: Number of players per game. An evaluation plays each opening 2 times with two players, and 2n times with n > 2
    #: players.
    players: PlayerCount = 2
    #: The config's share of the machine time, relative to the weights of the other configs.
    weight: Annotated[int, Meta(ge=0, le=1000)] = 10
    #: Preprocessing stages between self-play and training, in order. The first stage reads the games. Each later stage,
    #: and the training job, reads the outputs of the previous stage.
    steps: Annotated[tuple[Step, ...], Meta(max_length=8), SinceLevel(CHAINED_WORK)] = ()
    #: A temporary increase of the weight, set by an operator.
    boost: Annotated[int, Meta(ge=0, le=6), SinceLevel(FAIR_SHARE_SETTINGS)] = 0
    #: Self-play is not queued while the champion's rating is at least this high. Use 0 for no target.
    target_elo: Annotated[
        int,
        Meta(ge=0, le=1_000_000),
        SinceLevel(TARGET_ELO),
        NarrowerBelowLevel(HIGH_TARGETS, Annotated[int, Meta(ge=0, le=4_000)]),
    ] = 0
    #: The stage that prints a recorded game for display. Default: a built-in program that reads the built-in file
    #: format.
    show: Annotated[Stage | None, SinceLevel(SHOW_AND_PLAY_STAGES)] = None
    #: The stage that lets users play against a model. Default: the built-in program, for the built-in games.
    play: Annotated[Stage | None, SinceLevel(SHOW_AND_PLAY_STAGES)] = None
    #: Stages that follow training, in order. Each reads the outputs of the previous stage, and the last one produces
    #: the model.
    after_training: Annotated[tuple[Step, ...], Meta(max_length=8), SinceLevel(STAGES_AFTER_TRAINING)] = ()
    #: If true, the config only plays tests and tournaments. `initial`, `selfplay` and `training` are unused, and
    #: `enabled` must be false.
    evaluation_only: Annotated[bool, SinceLevel(EVALUATION_ONLY_CONFIGS)] = False
    #: How the network grows. New OpenSpiel configs have this field. Default: the network keeps its size.
    network: Annotated[Network | None, SinceLevel(NETWORK_GROWTH)] = None
    #: Whether a training, export or match job starts again elsewhere if it is late or its node is suspect. Both jobs
    #: can then run at the same time. Default: only for the built-in programs. New configs of projects set it to true.
    #: Such jobs also continue through an outage of any length, as self-play and users' items do unless this is false.
    replace_jobs: Annotated[bool | None, SinceLevel(JOB_REPLACEMENT)] = None

    @property
    def grows(self) -> bool:
        """Whether a larger network is trained when promotions stall."""
        return self.network is not None and self.network.growth == "on"

    @property
    def stages(self) -> dict[str, Stage]:
        """The pipeline stages, keyed by the work type of their items."""
        if self.evaluation_only:
            return {"evaluation": self.gate.stage}
        return {
            "initial": self.initial,
            "selfplay": self.selfplay.stage,
            **{step.name: step.stage for step in self.steps},
            "training": self.training.stage,
            **{step.name: step.stage for step in self.after_training},
            "evaluation": self.gate.stage,
        }


def count_games_per_group(players: int) -> int:
    """Return the number of games in a group, which plays one opening with each player in each seat."""
    return 2 if players == 2 else 2 * players
