"""The gate's settings for a game with chance, in which a generation gains little beside the luck of a match."""

from __future__ import annotations

from msgspec.structs import replace

from executors.engines.learner_parameters import MATCH_OPENING_PLIES, SIMULATIONS
from statemachine.settings.game_configs import GameConfig, count_games_per_group

#: A match job may take about as long as the budget of routine matches allows in one generation.
SELFPLAY_GAMES_PER_MATCH_GAME = 10
#: A shorter match says little, and spends much of its time on starting the program.
MIN_MATCH_GAMES = 100
#: The length of the longest tests, in jobs.
JOBS_PER_TEST = 4
#: The baseline check has played this many games already, so a new champion needs no further job.
BASELINE_GAMES = 40


def adapt_gate_to_luck(config: GameConfig) -> GameConfig:
    """Return a new config of the built-in programs with the gate for a game with chance.

    A test needs thousands of games to show a gain of a few Elo. CPUs cannot spare these games, so a gate would only
    keep an outdated champion, and its rejections would start needless attempts to grow the network.
    """
    stage = config.gate.stage
    # The evaluation program still adds random moves if a game has too little chance to vary its games.
    stage = replace(stage, params={**stage.params, MATCH_OPENING_PLIES.name: "0"})
    if stage.needs is not None and stage.needs.gpus:
        return replace(config, gate=replace(config.gate, stage=stage))
    simulations = config.selfplay.stage.params[SIMULATIONS.name]
    group_games = count_games_per_group(config.players)
    affordable_games = config.training.games_between // SELFPLAY_GAMES_PER_MATCH_GAME
    groups_per_job = max(affordable_games, MIN_MATCH_GAMES) // group_games
    job_games = groups_per_job * group_games
    gate = replace(
        config.gate,
        stage=replace(stage, params={**stage.params, SIMULATIONS.name: simulations}),
        promote="always",
        groups_per_job=groups_per_job,
        floor_games=job_games,
        cap_games=JOBS_PER_TEST * job_games,
        watch_games=JOBS_PER_TEST * job_games,
        rating_games=job_games,
        baseline_games=BASELINE_GAMES,
    )
    return replace(config, gate=gate)
