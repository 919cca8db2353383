"""Domineering: one player places vertical dominoes, the other horizontal ones. Whoever cannot move loses."""

import numpy as np
import pyspiel

GAME_TYPE = pyspiel.GameType(
    short_name="domineering",
    long_name="Domineering",
    dynamics=pyspiel.GameType.Dynamics.SEQUENTIAL,
    chance_mode=pyspiel.GameType.ChanceMode.DETERMINISTIC,
    information=pyspiel.GameType.Information.PERFECT_INFORMATION,
    utility=pyspiel.GameType.Utility.ZERO_SUM,
    reward_model=pyspiel.GameType.RewardModel.TERMINAL,
    max_num_players=2,
    min_num_players=2,
    provides_information_state_string=False,
    provides_information_state_tensor=False,
    provides_observation_string=True,
    provides_observation_tensor=True,
    parameter_specification={"size": 6},  # The parameters and their defaults.
)


class Game(pyspiel.Game):
    def __init__(self, params):
        self.size = params["size"]
        if not 2 <= self.size <= 9:
            raise ValueError(f"size is {self.size}; expected 2 to 9")
        game_info = pyspiel.GameInfo(
            num_distinct_actions=self.size**2,  # An action is the top or left cell of a domino.
            max_chance_outcomes=0,
            num_players=2,
            min_utility=-1.0,
            max_utility=1.0,
            utility_sum=0.0,
            max_game_length=self.size**2 // 2,
        )
        super().__init__(GAME_TYPE, game_info, params)

    def new_initial_state(self):
        return State(self)

    def make_py_observer(self, iig_obs_type=None, params=None):
        return Observer(self.size)


class State(pyspiel.State):
    """OpenSpiel copies every attribute for each position of a search. Strings and numbers are the fastest to copy."""

    def __init__(self, game):
        super().__init__(game)
        self.size = game.size
        self.board = "." * game.size**2
        self.player = 0
        self.is_over = False

    def current_player(self):
        return pyspiel.PlayerId.TERMINAL if self.is_over else self.player

    def _legal_actions(self, player):
        return [cell for cell in range(len(self.board)) if self._fits_domino(cell)]

    def _apply_action(self, action):
        cells = list(self.board)
        cells[action] = cells[self._find_second_cell(action)] = "|-"[self.player]
        self.board = "".join(cells)
        self.player = 1 - self.player
        self.is_over = not any(map(self._fits_domino, range(len(cells))))

    def _action_to_string(self, player, action):
        row, column = divmod(action, self.size)
        return f"{'abcdefghi'[column]}{row + 1}"

    def is_terminal(self):
        return self.is_over

    def returns(self):
        if not self.is_over:
            return [0.0, 0.0]
        return [-1.0, 1.0] if self.player == 0 else [1.0, -1.0]

    def __str__(self):
        rows = [self.board[start : start + self.size] for start in range(0, len(self.board), self.size)]
        lines = [f"{number} {' '.join(row)}" for number, row in enumerate(rows, 1)]
        return "\n".join(["  " + " ".join("abcdefghi"[: self.size]), *lines])

    def _find_second_cell(self, cell):
        return cell + (self.size if self.player == 0 else 1)

    def _fits_domino(self, cell):
        line = cell // self.size if self.player == 0 else cell % self.size
        return line < self.size - 1 and self.board[cell] == self.board[self._find_second_cell(cell)] == "."


class Observer:
    """The network's input, with the shape (planes, rows, columns): the empty cells and the covered cells."""

    def __init__(self, size):
        self.tensor = np.zeros(2 * size * size, np.float32)
        self.dict = {"observation": self.tensor.reshape(2, size, size)}

    def set_from(self, state, player):
        is_empty = np.array([cell == "." for cell in state.board])
        self.tensor[:] = np.concatenate([is_empty, ~is_empty])

    def string_from(self, state, player):
        return str(state)


pyspiel.register_game(GAME_TYPE, Game)
