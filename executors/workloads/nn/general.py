"""The network for OpenSpiel games. It is defined only here; the CPU runs the ONNX graph that `export` derives."""

from __future__ import annotations

import copy
import io
import warnings

import torch
from torch import Tensor, nn
from torch.nn import functional

from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.nn.layers import Block, Convolution, ResidualNet, zero_outputs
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
    """

    def __init__(self, game: OpenSpielGame, spec: NetSpec) -> None:
        super().__init__()
        self.spec = spec
        self.input_shape = game.planes, game.height, game.width
        self.tensor_planes, self.players = game.tensor_planes, game.players
        self.other_actions = game.actions - game.actions_per_cell * game.cells
        channels, has_board = spec.channels, game.cells > 1
        size, maps = (3, DENSE_MAPS) if has_board else (1, channels)
        self.stem = Convolution(game.planes + (game.players - 1) * game.tensor_planes, channels, size)
        self.cell_bias = nn.Parameter(torch.zeros(1, channels, game.height, game.width))
        blocks = [Block(channels, overview=False, size=size) for _ in range(spec.blocks)]
        if has_board:
            for block in blocks[1::2]:
                block.overview = BoardMean(channels)
        self.blocks = nn.Sequential(*blocks)
        self.policy_maps = nn.Conv2d(channels, maps, 1)
        self.policy_hidden = nn.Linear(maps * game.cells, DENSE_HIDDEN)
        self.policy = nn.Linear(DENSE_HIDDEN, game.actions)
        self.cell_policy = nn.Conv2d(channels, game.actions_per_cell, 1) if game.actions_per_cell else None
        self.add_score_head(channels, game.players)
        zero_outputs(self.policy, self.score, *([self.cell_policy] if self.cell_policy else []))

    def forward(self, observation: Tensor) -> tuple[Tensor, Tensor]:
        """Map observations to logits [batch, actions] and log scores [batch, players]."""
        planes = observation.to(self.score.weight.dtype)
        tensor = planes[:, : self.tensor_planes]
        signs = torch.split(2 * planes[:, 1 - self.players :] - 1, 1, 1)
        planes = torch.cat([planes, *(tensor * sign for sign in signs)], 1)
        features = self.stem(planes.contiguous(memory_format=torch.channels_last)) + self.cell_bias
        features = self.blocks(functional.relu(features, inplace=True))
        logits = self.policy(functional.relu(self.policy_hidden(self.policy_maps(features).flatten(1))))
        if self.cell_policy:
            by_cell = self.cell_policy(features).permute(0, 2, 3, 1).flatten(1)
            logits = logits + functional.pad(by_cell, (0, self.other_actions))
        return logits, self.log_scores(features)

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
