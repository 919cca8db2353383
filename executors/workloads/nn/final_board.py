"""An auxiliary head that predicts how the board will look at the end of the game.

The result of a game is one number for all its positions, but its final board has a target for each cell. In Go and
Othello, these targets show who owns the cell. See Wu, "Accelerating self-play learning in Go" (2019), section 4.1.
"""

from __future__ import annotations

from torch import Tensor, nn
from torch.nn import functional

from executors.workloads.nn.layers import zero_outputs
from executors.workloads.nn.modelfile import SCORE_HIDDEN

#: The weights of the losses of single cells and of the planes' means, relative to the policy loss.
CELL_WEIGHT, MEAN_WEIGHT = 5.0, 10.0
#: A few cells can decide a game, so small differences between the planes' means must be able to move the score.
MEAN_GAIN = 10.0


class FinalBoardHead(nn.Module):
    """Predicts OpenSpiel's tensor at the last turn of the player to move, and derives a part of the score from it.

    Each seat has its own outputs. The features can then be relative to the player to move, even if the tensor shows the
    pieces by color. ``seats``, float [batch, players], is 1 for the player to move and otherwise 0.
    """

    def __init__(self, channels: int, planes: int, players: int) -> None:
        super().__init__()
        self.planes = planes
        self.cells = nn.Conv2d(channels, players * planes, 1)
        self.means = nn.Linear(SCORE_HIDDEN, players * planes)
        self.score = nn.Linear(players * planes, players, bias=False)
        zero_outputs(self.score)

    def forward(self, features: Tensor, seats: Tensor) -> tuple[Tensor, Tensor]:
        """Return the logits of the final cells, [batch, players * planes, rows, columns], and of the scores."""
        cell_logits = self.cells(features)
        means = cell_logits.sigmoid().mean((2, 3)).reshape(-1, seats.shape[1], self.planes)
        own_means = (means - 1 / self.planes) * (MEAN_GAIN * seats)[:, :, None]
        return cell_logits, self.score(own_means.flatten(1))

    def compute_loss(self, cell_logits: Tensor, score_features: Tensor, seats: Tensor, final_board: Tensor) -> Tensor:
        """Return the weighted loss for the final tensors [batch, planes, rows, columns].

        The score head's features predict the mean of each plane, such as the margin of victory.
        """
        target = final_board.clamp(0, 1).flatten(2)
        own_cell_logits = self._select_seat(cell_logits, seats)
        own_mean_logits = self._select_seat(self.means(score_features), seats)
        cell_loss = functional.binary_cross_entropy_with_logits(own_cell_logits, target.flatten(1))
        mean_loss = functional.binary_cross_entropy_with_logits(own_mean_logits, target.mean(2))
        return CELL_WEIGHT * cell_loss.add(mean_loss, alpha=MEAN_WEIGHT / CELL_WEIGHT)

    @staticmethod
    def _select_seat(outputs: Tensor, seats: Tensor) -> Tensor:
        # The gradient of a matrix product would be an outer product, for which torch compiles a GPU kernel at run time.
        return (seats[:, :, None] * outputs.reshape(*seats.shape, -1)).sum(1)
