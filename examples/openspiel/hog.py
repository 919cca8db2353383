"""Hog: choose how many dice to roll. A roll scores its sum, but only 1 point if any die shows 1. The goal wins."""

from collections import Counter
from functools import cache
from itertools import product

import numpy as np
import pyspiel

MAX_DICE = 6

GAME_TYPE = pyspiel.GameType(
    short_name="hog",
    long_name="Hog",
    dynamics=pyspiel.GameType.Dynamics.SEQUENTIAL,
    chance_mode=pyspiel.GameType.ChanceMode.EXPLICIT_STOCHASTIC,
    information=pyspiel.GameType.Information.PERFECT_INFORMATION,
    utility=pyspiel.GameType.Utility.ZERO_SUM,
    reward_model=pyspiel.GameType.RewardModel.TERMINAL,
    max_num_players=2,
    min_num_players=2,
    provides_information_state_string=False,
    provides_information_state_tensor=False,
    provides_observation_string=True,
    provides_observation_tensor=True,
    parameter_specification={"goal": 50},
)


@cache
def list_outcomes(dice):
    """Return each number of points with its probability. Rolls with equal points are one outcome."""
    counts = Counter(1 if 1 in roll else sum(roll) for roll in product(range(1, 7), repeat=dice))
    return [(points, count / 6**dice) for points, count in sorted(counts.items())]


class Game(pyspiel.Game):
    def __init__(self, params):
        self.goal = params["goal"]
        game_info = pyspiel.GameInfo(
            num_distinct_actions=MAX_DICE,  # Action 0 rolls one die.
            max_chance_outcomes=6 * MAX_DICE + 1,  # Every outcome is below this number.
            num_players=2,
            min_utility=-1.0,
            max_utility=1.0,
            utility_sum=0.0,
            max_game_length=2 * self.goal,  # Chance events do not count.
        )
        super().__init__(GAME_TYPE, game_info, params)

    def new_initial_state(self):
        return State(self)

    def make_py_observer(self, iig_obs_type=None, params=None):
        return Observer()


class State(pyspiel.State):
    def __init__(self, game):
        super().__init__(game)
        self.goal = game.goal
        self.scores = [0, 0]
        self.player = 0
        self.dice = 0  # The dice that the player has chosen and not yet rolled.

    def current_player(self):
        if self.is_terminal():
            return pyspiel.PlayerId.TERMINAL
        return pyspiel.PlayerId.CHANCE if self.dice else self.player

    def _legal_actions(self, player):
        return list(range(MAX_DICE))

    def chance_outcomes(self):
        return list_outcomes(self.dice)

    def _apply_action(self, action):
        if self.dice:  # The action is an outcome that the caller has drawn.
            self.scores[self.player] += action
            self.player, self.dice = 1 - self.player, 0
        else:
            self.dice = action + 1

    def _action_to_string(self, player, action):
        return f"+{action}" if player == pyspiel.PlayerId.CHANCE else f"{action + 1}d"

    def is_terminal(self):
        return max(self.scores) >= self.goal

    def returns(self):
        if not self.is_terminal():
            return [0.0, 0.0]
        return [1.0, -1.0] if self.scores[0] >= self.goal else [-1.0, 1.0]

    def __str__(self):
        return f"{self.scores[0]} to {self.scores[1]}; {self.goal} points win"


class Observer:
    """The network's input: the player's score, the opponent's score, and the dice that are about to be rolled."""

    def __init__(self):
        self.tensor = np.zeros(2 + MAX_DICE, np.float32)
        self.dict = {"observation": self.tensor}

    def set_from(self, state, player):
        self.tensor[:2] = state.scores[player] / state.goal, state.scores[1 - player] / state.goal
        self.tensor[2:] = np.arange(MAX_DICE) < state.dice

    def string_from(self, state, player):
        return str(state)


pyspiel.register_game(GAME_TYPE, Game)
