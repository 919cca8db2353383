"""The network for OpenSpiel games. It is defined only here; the CPU runs the ONNX graph that `export` derives."""

from __future__ import annotations

import copy
import io
import warnings

import torch
from torch import Tensor, nn
from torch.nn import functional

from executors.game_rules.openspiel_defects import BoardLayout
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.nn.final_board import FinalBoardHead
from executors.workloads.nn.layers import Block, Convolution, DenseLayer, ResidualNet, zero_outputs
from executors.workloads.nn.modelfile import NetSpec

#: Number of feature maps that the dense policy head reads on a board, and the size of its hidden layer.
DENSE_MAPS, DENSE_HIDDEN = 4, 64


class BoardMean(nn.Module):
    """Gives each cell the mean features of the board, such as the material balance."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.board = nn.Conv2d(channels, channels, 1, bias=False)

    def forward(self, features: Tensor) -> Tensor:
        context: Tensor = self.board(functional.adaptive_avg_pool2d(features, 1))
        return context


class GeneralNet(ResidualNet):
    """A policy and value network that assumes nothing about the rules.

    Most of OpenSpiel's tensors show the pieces by color, so their meaning depends on whose turn it is. The first layer
    therefore also receives each plane multiplied by 1 or -1, depending on the seat to move.

    The logits are the sum of two heads. The convolutional head shares what it learns among the cells, but works only if
    the actions are numbered by cell. The dense head works with any numbering. Without a board, all convolutions have
    size 1, which makes the network a residual multilayer perceptron.

    In a game with chance, the rows of a tensor with two axes are read as scales, such as Pig's scores with one value
    for each number. Their running sums let similar numbers share what the network learns, which luck makes scarce.

    Architecture 2 arranges the cells as on the true board, and predicts the final board if the game has a board.
    """

    def __init__(self, game: OpenSpielGame, spec: NetSpec) -> None:
        super().__init__()
        self.spec = spec
        self.input_shape = game.planes, game.height, game.width
        self.tensor_planes, self.players = game.tensor_planes, game.players
        self.layout = game.board if spec.architecture > 1 else BoardLayout(game.height, game.width)
        rows, columns, depth = self.layout
        actions_per_cell = game.actions_per_cell if depth == 1 else 0
        self.other_actions = game.actions - actions_per_cell * game.cells
        channels, has_board = spec.channels, game.cells > 1
        size, maps = (3, DENSE_MAPS) if has_board else (1, channels)
        # The int8 graph of a game without chance is made from convolutions.
        layer = DenseLayer if game.has_chance and not has_board else nn.Conv2d
        self.scales = game.tensor_shape if layer is DenseLayer and len(game.tensor_shape) == 2 else ()
        inputs = (game.planes + (game.players - 1) * game.tensor_planes) * depth
        self.stem = Convolution(inputs, channels, size, layer)
        self.cell_bias = nn.Parameter(torch.zeros(1, channels, rows, columns))
        blocks = [Block(channels, overview=False, size=size, layer=layer) for _ in range(spec.blocks)]
        if has_board:
            for block in blocks[1::2]:
                block.overview = BoardMean(channels)
        self.blocks = nn.Sequential(*blocks)
        self.policy_maps = layer(channels, maps, 1)
        self.policy_hidden = nn.Linear(maps * rows * columns, DENSE_HIDDEN)
        self.policy = nn.Linear(DENSE_HIDDEN, game.actions)
        self.cell_policy = nn.Conv2d(channels, actions_per_cell, 1) if actions_per_cell else None
        self.add_score_head(channels, game.players, layer)
        zero_outputs(self.policy, self.score, *([self.cell_policy] if self.cell_policy else []))
        self.final_board = None
        if spec.architecture > 1 and has_board:
            self.final_board = FinalBoardHead(channels, game.tensor_planes * depth, game.players)

    def forward(self, observation: Tensor, last_turn: Tensor | None = None) -> tuple[Tensor, ...]:
        """Map observations to logits [batch, actions] and log scores [batch, players].

        Given the observations at the players' last turns, also return the loss of the final board.
        """
        planes = observation.to(self.score.weight.dtype)
        features = self._compute_features(planes)
        logits = self.policy(functional.relu(self.policy_hidden(self.policy_maps(features).flatten(1))))
        if self.cell_policy:
            by_cell = self.cell_policy(features).permute(0, 2, 3, 1).flatten(1)
            logits = logits + functional.pad(by_cell, (0, self.other_actions))
        if self.final_board is None:
            return logits, self.log_scores(features)
        seats, score_features = planes[:, -self.players :, 0, 0], self.compute_score_features(features)
        cell_logits, board_scores = self.final_board(features, seats)
        log_scores = functional.log_softmax((self.score(score_features) + board_scores).float(), 1)
        if last_turn is None:
            return logits, log_scores
        final_board = self._arrange_cells(last_turn[:, : self.tensor_planes].to(planes.dtype))
        return logits, log_scores, self.final_board.compute_loss(cell_logits, score_features, seats, final_board)

    def _compute_features(self, planes: Tensor) -> Tensor:
        tensor = planes[:, : self.tensor_planes]
        if self.scales:
            tensor = (tensor.reshape(-1, *self.scales).cumsum(2) - 0.5).reshape(-1, self.tensor_planes, 1, 1)
            planes = torch.cat([tensor, planes[:, self.tensor_planes :]], 1)
        signs = torch.split(2 * planes[:, 1 - self.players :] - 1, 1, 1)
        planes = self._arrange_cells(torch.cat([planes, *(tensor * sign for sign in signs)], 1))
        features = self.stem(planes.contiguous(memory_format=torch.channels_last), self.cell_bias)
        block_outputs: Tensor = self.blocks(features)
        return block_outputs

    def _arrange_cells(self, planes: Tensor) -> Tensor:
        """Convert planes of the declared shape to the true board, with a plane for each of a cell's values."""
        if self.layout == BoardLayout(*self.input_shape[1:]):
            return planes
        return planes.reshape(-1, planes.shape[1], *self.layout).permute(0, 1, 4, 2, 3).flatten(1, 2)

    def export(self) -> bytes:
        """Return the network as an ONNX model with the input `observation` and the outputs `logits`, `log_scores`."""
        buffer, names = io.BytesIO(), ["observation", "logits", "log_scores"]
        # The tracing exporter is deprecated, but its successor imports torch's compiler, which takes several seconds.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            torch.onnx.export(
                copy.deepcopy(self).cpu().eval(),
                (torch.zeros(2, *self.input_shape),),
                buffer,  # type: ignore[arg-type]
                input_names=names[:1],
                output_names=names[1:],
                dynamic_axes={name: {0: "batch"} for name in names},
                opset_version=18,
                dynamo=False,
            )
        return buffer.getvalue()
