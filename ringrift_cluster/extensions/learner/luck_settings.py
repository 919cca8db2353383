"""The settings that differ in a game with luck, such as dice.

The network scores the position after each move and before the next roll. Deeper simulations mostly add luck to that
score, so the search is wide and shallow, and training needs many games, in which a generation gains little.
"""

from __future__ import annotations

from msgspec.structs import replace

from executors.engines.learner_parameters import CONSIDERED, CONSIDERED_WITH_LUCK, MATCH_OPENING_PLIES, SCORE_SPAN
from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.config.settings_profiles import PipelineHyperparameters
from statemachine.settings.game_configs import GameConfig, count_games_per_group

#: The plies of the first self-play jobs, including chance events.
JOB_POSITIONS = 25_000
#: A game with more legal moves than this gets a wider search and network.
NARROW_CHOICES = 8
#: The learning rate by the number of positions that self-play has produced.
LEARNING_RATES = {0: "0.003", 1_000_000: "0.0015", 2_500_000: "0.00075", 6_000_000: "0.0004"}
#: A shorter match says little, and spends much of its time on starting the program.
MATCH_GAMES = 100
#: The length of the longest tests, in jobs.
JOBS_PER_TEST = 4
#: The baseline check has played this many games already, so a new champion needs no further job.
BASELINE_GAMES = 40
#: The probability of rejecting or rolling back a model that is as strong as the champion. Nearly every model is.
BETA_MILLI = 1


def adapt_cpu_sizes_to_luck(sizes: PipelineHyperparameters, facts: OpenSpielGameProperties) -> PipelineHyperparameters:
    """Return the hyperparameters of a config on CPUs."""
    games_per_job = min(max(JOB_POSITIONS // facts.plies, 8), 1_024)
    groups_per_job = max(min(MATCH_GAMES, games_per_job) // count_games_per_group(facts.players), 4)
    job_games = groups_per_job * count_games_per_group(facts.players)
    is_wide = facts.choices > NARROW_CHOICES
    # The positions of a wide game cost more to play, so training samples them more often.
    simulations, channels, batch_size, samples_per_position = (24, 128, 512, 2) if is_wide else (8, 64, 256, 1)
    sizes = replace(
        sizes,
        games_per_job=games_per_job,
        games_between=2 * games_per_job,
        window_games=4 * games_per_job,
        simulations=simulations,
        harness_simulations=simulations,
        steps=1000 * facts.plies * samples_per_position // batch_size + 1,
        batch_size=batch_size,
        learning_rates={positions // facts.plies: rate for positions, rate in LEARNING_RATES.items()},
        groups_per_job=groups_per_job,
        floor_games=job_games,
        cap_games=JOBS_PER_TEST * max(job_games, MATCH_GAMES),
        baseline_games=BASELINE_GAMES,
        # Self-play has random moves throughout its games.
        selfplay_plies=0,
        policy_temperature="2",
        value_weight="3",
    )
    return sizes if facts.cells > 1 else replace(sizes, channels=channels, blocks=1)


def adapt_config_to_luck(config: GameConfig, *, gpu: bool) -> GameConfig:
    """Return a new config of the built-in programs with the search and the gate for a game with luck.

    A test needs thousands of games to show a gain of a few Elo, which CPUs cannot spare. Their gate therefore promotes
    every model that is not weaker than the champion.
    """
    selfplay, gate = config.selfplay, config.gate
    search_params = {CONSIDERED.name: str(CONSIDERED_WITH_LUCK), SCORE_SPAN.name: "0"}
    selfplay = replace(selfplay, stage=replace(selfplay.stage, params={**selfplay.stage.params, **search_params}))
    # The evaluation program still adds random moves if a game has too little chance to vary its games.
    gate = replace(gate, stage=replace(gate.stage, params={**gate.stage.params, MATCH_OPENING_PLIES.name: "0"}))
    if not gpu:
        selfplay = replace(selfplay, max_simulations=0)
        gate = replace(gate, elo0=-gate.elo1, elo1=0, beta_milli=BETA_MILLI, mature_games=0, watch_games=gate.cap_games)
    return replace(config, selfplay=selfplay, gate=gate)
