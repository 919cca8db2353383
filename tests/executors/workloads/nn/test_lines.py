"""The line features given to networks, compared with a count on the reference player's board."""

from __future__ import annotations

import random
from collections import Counter

import numpy as np
import pytest
import torch

from executors.workloads import games
from executors.workloads.nn import net
from executors.workloads.nn.lines import KINDS, LineTables
from tests.executors.workloads.reference import ReferencePlayer


def counted(player: ReferencePlayer) -> Counter[tuple[int, int, int]]:
    """Return the weights of the lines through each column's free cells, keyed by column, relative seat and kind."""
    landings = {player.landing(action) for action in range(len(player.files))}
    found = Counter[tuple[int, int, int]]()
    for x, y in player.board:
        for dx, dy in player.steps:
            line = {(x + n * dx, y + n * dy) for n in range(player.k)}
            seats = {player.discs[cell] for cell in line & player.discs.keys()}
            free = line - player.discs.keys()
            kind = len(free), len(free & landings)
            if line <= player.board and len(seats) == 1 and kind in KINDS:
                for column, _ in free:
                    turn = (min(seats) - player.mover) % player.players
                    found[player.files.index(column), turn, KINDS.index(kind)] += (4 - len(free)) ** 2
    return found


@pytest.mark.system
@pytest.mark.parametrize("key", ["connect4_2p", "square8_4p", "hex8_3p", "square19_2p", "hexagonal_3p"])
def test_free_cell_features_count_the_lines_a_player_can_still_complete(key: str) -> None:
    game, player, rng = games.load(key), ReferencePlayer(key), random.Random(1)
    planes, state, kinds = net.LinePlanes(LineTables.of(game)), game.start(1), set()
    while not player.done and len(player.discs) < 60:
        codes = torch.from_numpy(game.observe(state)[:, None] == np.arange(game.codes)[:, None, None]).float()
        told = planes(codes)[0, game.codes :].sum(1).T.reshape(game.width, game.players, len(KINDS)).numpy()
        wanted = counted(player)
        assert {tuple(place): 4 * told[tuple(place)] for place in np.argwhere(told).tolist()} == wanted
        kinds |= {kind for _, _, kind in wanted}
        action = rng.choice([action for action, legal in enumerate(player.legal()) if legal])
        player.play(action)
        state = game.step(state, np.array([action]))
    assert len(kinds) > 3


def test_connect_four_has_its_69_lines() -> None:
    assert games.load("connect4_2p").winning_lines.shape == (69, 4)
