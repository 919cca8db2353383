"""The layers that the networks of all games share."""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn import functional

from executors.workloads.nn.modelfile import SCORE_HIDDEN, SCORE_MAPS, NetSpec


class _BatchNorm(nn.BatchNorm2d):
    """Batch normalization that does not count its batches, which would take one GPU operator per layer and step."""

    def forward(self, features: Tensor) -> Tensor:
        statistics = self.running_mean, self.running_var
        momentum = self.momentum or 0.0
        return functional.batch_norm(features, *statistics, self.weight, self.bias, self.training, momentum, self.eps)


class DenseLayer(nn.Conv2d):
    """A convolution of size 1 for a board of one cell. A matrix product does the same up to twice as fast."""

    def forward(self, features: Tensor) -> Tensor:
        return _multiply_features(features, self.weight, self.bias)


def _multiply_features(features: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    return functional.linear(features.flatten(1), weight.flatten(1), bias).view(-1, len(weight), 1, 1)


class Convolution(nn.Module):
    """A convolution that preserves height and width, followed by batch normalization, an optional sum, and ReLU."""

    def __init__(self, inputs: int, outputs: int, size: int, layer: type[nn.Conv2d] = nn.Conv2d) -> None:
        super().__init__()
        self.convolution = layer(inputs, outputs, size, padding=size // 2, bias=False)
        self.norm = _BatchNorm(outputs)

    def forward(self, features: Tensor, addend: Tensor | None = None) -> Tensor:
        sums = self._convolve_and_normalize(features)
        # A sum in place keeps the 16 bits of mixed precision, also if the addend is a parameter in float32.
        return functional.relu(sums if addend is None else sums.add_(addend), inplace=True)

    def _convolve_and_normalize(self, features: Tensor) -> Tensor:
        if isinstance(self.convolution, DenseLayer) and not self.training:
            # The ONNX exporter folds a normalization only into a convolution.
            mean, variance = self.norm.running_mean, self.norm.running_var
            assert mean is not None and variance is not None  # noqa: PT018
            scale = self.norm.weight / (variance + self.norm.eps).sqrt()
            weight = self.convolution.weight.flatten(1) * scale[:, None]
            return _multiply_features(features, weight, self.norm.bias - mean * scale)
        normalised: Tensor = self.norm(self.convolution(features))
        return normalised


class BoardMeans(nn.Module):
    """Gives each cell the mean features of its column and of the board, which would take many convolutions to reach."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.column = nn.Linear(channels, channels, bias=False)
        self.board = nn.Linear(channels, channels, bias=False)

    def forward(self, features: Tensor) -> Tensor:
        columns = features.permute(0, 2, 3, 1).mean(1, keepdim=True)
        context: Tensor = self.column(columns) + self.board(columns.mean(2, keepdim=True))
        return context.permute(0, 3, 1, 2)


class Block(nn.Module):
    """A residual block with two convolutions."""

    def __init__(self, channels: int, *, overview: bool, size: int = 3, layer: type[nn.Conv2d] = nn.Conv2d) -> None:
        super().__init__()
        self.first = Convolution(channels, channels, size, layer)
        self.second = Convolution(channels, channels, size, layer)
        self.overview: nn.Module | None = BoardMeans(channels) if overview else None

    def forward(self, features: Tensor) -> Tensor:
        hidden = self.first(features, self.overview(features) if self.overview else None)
        outputs: Tensor = self.second(hidden, features)
        return outputs


class ResidualNet(nn.Module):
    """The base class of the policy and value networks: residual blocks and a score head.

    Scores are computed from the means and maxima of feature maps over the board, because a head with separate weights
    for each cell overfits on a few hundred games.
    """

    spec: NetSpec
    blocks: nn.Sequential

    def add_score_head(self, channels: int, players: int, layer: type[nn.Conv2d] = nn.Conv2d) -> None:
        self.score_maps = layer(channels, SCORE_MAPS, 1)
        self.score_hidden = nn.Linear(2 * SCORE_MAPS, SCORE_HIDDEN)
        self.score = nn.Linear(SCORE_HIDDEN, players)

    def log_scores(self, features: Tensor) -> Tensor:
        """Return the log scores [batch, players]. Score 0 belongs to the player to move, score 1 to the next seat."""
        return functional.log_softmax(self.score(self.compute_score_features(features)).float(), 1)

    def compute_score_features(self, features: Tensor) -> Tensor:
        """Return the hidden layer of the score head, [batch, SCORE_HIDDEN]."""
        return functional.relu(self.score_hidden(mean_max_pool(self.score_maps(features))))

    def kernels(self) -> list[Tensor]:
        """Return the weights of the residual blocks' convolutions, each of which feeds a batch normalization."""
        return [layer.convolution.weight for layer in self.blocks.modules() if isinstance(layer, Convolution)]


def zero_outputs(*layers: nn.Conv1d | nn.Conv2d | nn.Linear) -> None:
    """Zero output layers, so that an untrained network predicts uniform distributions and cannot mislead the search."""
    for layer in layers:
        for parameter in layer.parameters():
            nn.init.zeros_(parameter)


def mean_max_pool(maps: Tensor) -> Tensor:
    """Apply ReLU and return the mean and maximum of each feature map over the board."""
    maps = functional.relu(maps).flatten(2)
    return torch.cat([maps.mean(2), maps.amax(2)], 1)
