"""The inputs of an exported ONNX file, and the operators that turn them into the network's own encoding.

The inputs are values that a user already has, so that no program has to reproduce the planes of an observation.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from executors.workloads.games.base import Array
from executors.workloads.games.boards import CONFIGS, board
from executors.workloads.games.dropk import DropK
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.nn.compiled_stem import existing_cells
from executors.workloads.nn.modelfile import DISCS
from executors.workloads.nn.onnx_graph import FLOAT32, INT64, Graph


@dataclass(frozen=True, slots=True)
class TensorDescription:
    """An input or output. ``shape`` omits the first axis, which is the batch."""

    name: str
    dtype: str
    shape: tuple[int, ...]
    meaning: str


_CHANCE_INPUTS = (
    TensorDescription("last_player", "int64", (), "state.full_history()[-1].player if state.history() else -1"),
    TensorDescription("is_chance_node", "int64", (), "state.is_chance_node()"),
)
_CHANCE_CONVENTIONS = (
    "At a chance node, only `value` has a meaning. There, `legal_actions_mask` must be all 0, and the last player who "
    "has moved is both `current_player` and the argument of `state.observation_tensor`."
)


class OpenSpielInputs:
    """The inputs for an OpenSpiel game, which are named after the methods of `pyspiel.State`."""

    def __init__(self, game: OpenSpielGame) -> None:
        self._game = game
        self.summary = f"the OpenSpiel game {game.openspiel}"
        self.conventions = "Actions and players have OpenSpiel's numbers, and `state` is a pyspiel.State."
        if game.has_chance:
            self.conventions += f" {_CHANCE_CONVENTIONS}"
        tensor_size = game.tensor_planes * game.cells
        self.tensors: tuple[TensorDescription, ...] = (
            TensorDescription("observation_tensor", "float32", (tensor_size,), "state.observation_tensor()"),
            TensorDescription("legal_actions_mask", "float32", (game.actions,), "state.legal_actions_mask()"),
            TensorDescription("current_player", "int64", (), "state.current_player()"),
            TensorDescription("move_number", "int64", (), "state.move_number()"),
            TensorDescription("last_action", "int64", (), "state.history()[-1] if state.history() else -1"),
            *(_CHANCE_INPUTS if game.has_chance else ()),
        )

    def add_encoder(self, graph: Graph) -> tuple[str, str]:
        """Add the network's input `observation`, as `OpenSpielGame.observe` builds it.

        Return the names of the legal actions, float32 [batch, actions], and of the player to move, int64 [batch, 1].
        """
        game = self._game

        def add_constant_planes(values: str) -> str:
            per_plane = graph.add("Reshape", graph.add("Cast", values, to=FLOAT32), np.array([0, -1, 1]))
            return graph.add("Mul", per_plane, np.ones(game.cells, np.float32))

        mover = graph.add("Reshape", "current_player", np.array([0, 1]))
        planes = [graph.add("Reshape", "observation_tensor", np.array([0, game.tensor_planes, game.cells]))]
        if game.actions_per_cell == 1:
            planes.append(graph.add("Gather", "legal_actions_mask", np.arange(game.cells)[None], axis=1))
            planes.append(add_constant_planes(graph.add("GreaterOrEqual", "last_action", np.array([game.cells]))))
        if game.has_chance:
            is_chance = graph.add("Greater", "is_chance_node", np.array([0]))
            moved_last = graph.add("Equal", "last_player", "current_player")
            planes.append(add_constant_planes(is_chance))
            planes.append(add_constant_planes(graph.add("And", moved_last, graph.add("Not", is_chance))))
        planes.append(graph.add("Div", add_constant_planes("move_number"), np.array([game.longest], np.float32)))
        planes.append(add_constant_planes(graph.add("Equal", mover, np.arange(game.players))))
        shape = np.array([0, game.planes, game.height, game.width])
        graph.add("Reshape", graph.add("Concat", *planes, axis=1), shape, result="observation")
        return "legal_actions_mask", mover

    def add_scores(self, graph: Graph) -> str:
        """Return the name of the network's scores, which start with the player to move."""
        return graph.add("Exp", "log_scores")

    def decode_observations(self, observations: Array) -> tuple[dict[str, Array], Array]:
        """Return inputs that encode to these observations, and the players to move."""
        game, count = self._game, len(observations)
        planes = observations.reshape(count, game.planes, game.cells).astype(np.float32)
        legal, last_action = np.ones((count, game.actions), np.float32), np.full(count, -1)
        if game.actions_per_cell == 1:
            legal[:, : game.cells] = planes[:, game.tensor_planes]
            last_action[planes[:, game.tensor_planes + 1, 0] > 0] = game.cells
        movers = planes[:, -game.players :, 0].argmax(1)
        inputs: dict[str, Array] = {
            "observation_tensor": planes[:, : game.tensor_planes].reshape(count, -1),
            "legal_actions_mask": legal,
            "current_player": movers,
            "move_number": np.rint(planes[:, -1 - game.players, 0] * game.longest).astype(np.int64),
            "last_action": last_action,
        }
        if game.has_chance:
            is_chance, is_continued = planes[:, -3 - game.players : -1 - game.players, 0].T > 0
            inputs |= {"last_player": np.where(is_continued, movers, -1), "is_chance_node": is_chance.astype(np.int64)}
        return inputs, movers


class DropInputs:
    """The input for a built-in game, which is only the board."""

    def __init__(self, game: DropK) -> None:
        self._game = game
        config = CONFIGS[game.key]
        self._columns = board(config.board).columns
        self.summary = f"the built-in game {game.key} ({config.k} in a row, {game.players} players)"
        self.conventions = "An action is a column. Columns, rows and players count from 0, and player 0 moves first."
        meaning = "board[row][column] is 0 for an empty cell, or the disc's player + 1; row 0 is the bottom"
        if len(existing_cells(game)) < game.height * game.width:
            radius = game.width // 2
            meaning += f"; the hexagon has the cells with {radius} <= row + column <= {3 * radius}, the others are 0"
        self.tensors = (TensorDescription("board", "int64", (game.height, game.width), meaning),)

    def add_encoder(self, graph: Graph) -> tuple[str, str]:
        """Add the network's input `inputs`, as `DropK.observe` and `Compiled` build it.

        Return the names of the legal actions, float32 [batch, actions], and of the player to move, int64 [batch, 1].
        """
        game, one, player_count = self._game, np.array([1]), np.array([self._game.players])
        cells = existing_cells(game)
        owners = graph.add("Reshape", "board", np.array([0, -1]))
        occupied = graph.add("Cast", graph.add("Greater", owners, np.array([0])), to=INT64)
        empty = graph.add("Sub", one, occupied)
        disc_count = graph.add("ReduceSum", graph.add("Gather", occupied, cells, axis=1), one)
        mover = graph.add("Mod", disc_count, player_count)

        all_cells = np.arange(game.height * game.width)
        is_bottom = np.isin(all_cells, [column[0] for column in self._columns]).astype(np.int64)
        occupied_below = graph.add("Gather", occupied, np.maximum(all_cells - game.width, 0), axis=1)
        landing = graph.add("Mul", empty, graph.add("Max", occupied_below, is_bottom))
        turns_until_owner = graph.add("Mod", graph.add("Sub", graph.add("Sub", owners, one), mover), player_count)
        disc_codes = graph.add("Mul", occupied, graph.add("Add", turns_until_owner, np.array([DISCS])))
        codes = graph.add("Gather", graph.add("Add", landing, disc_codes), cells[None], axis=1)

        # One extra cell, in no plane, stands for everything outside the board.
        padded_codes = graph.add("Pad", codes, np.array([0, 0, 0, 0, 0, 1]))
        planes = graph.add("Flatten", graph.add("Equal", padded_codes, np.arange(1, game.codes)[:, None]))
        features = graph.add("Concat", planes, graph.add("Equal", mover, np.arange(game.players)), axis=1)
        graph.add("Transpose", graph.add("Cast", features, to=FLOAT32), perm=[1, 0], result="inputs")
        top_cells = np.array([column[-1] for column in self._columns])
        return graph.add("Cast", graph.add("Gather", empty, top_cells, axis=1), to=FLOAT32), mover

    def add_scores(self, graph: Graph) -> str:
        """Return the name of the network's scores, which start with the player to move."""
        return "scores"

    def decode_observations(self, observations: Array) -> tuple[dict[str, Array], Array]:
        """Return inputs that encode to these observations, and the players to move."""
        state = self._game.restore(observations)
        boards = np.maximum(state.cells[:, :-1], 0).astype(np.int64).reshape(observations.shape)
        return {"board": boards}, self._game.mover(state)


def choose_inputs(game: DropK | OpenSpielGame) -> DropInputs | OpenSpielInputs:
    return DropInputs(game) if isinstance(game, DropK) else OpenSpielInputs(game)
