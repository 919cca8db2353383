from __future__ import annotations

import random

import numpy as np
import pytest

from executors.workloads import games
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array
from executors.workloads.games.boards import CONFIGS, OFF_BOARD, board
from executors.workloads.games.dropk import Drop, DropK
from tests.executors.workloads.reference import ReferencePlayer

DISTINCT_AFTER = [1, 7, 49, 238, 1120, 4263, 16422, 54859, 184275, 558186]  # oeis.org/A212693


def connect_four_code(state: Drop) -> Array:
    """Return a position's exact 49-bit code: per column, the first player's discs below one sentinel bit."""
    discs = (state.cells[:, :42].reshape(-1, 6, 7) == 1).astype(np.int64)
    rows, columns = np.arange(6)[:, None], np.arange(7)[None, :]
    own = (discs << (rows + 7 * columns)).sum((1, 2))
    return own + (1 << (state.heights + 7 * np.arange(7))).sum(1)


def children(game: DropK, state: Drop) -> Drop:
    parents, actions = np.nonzero(game.legal(state))
    return game.step(state.take(parents), actions)


def random_playout(game: DropK, seed: int, count: int) -> tuple[list[Array], Drop]:
    generator = np.random.default_rng(seed)
    state, moves = game.start(count), []
    while not game.done(state).all():
        weights = generator.random((count, game.actions))
        action = np.where(game.legal(state), weights, -1).argmax(1)
        moves.append(action)
        state = game.step(state, action)
    return moves, state


@pytest.mark.system
@pytest.mark.parametrize("plies", [8, pytest.param(9, marks=pytest.mark.long("test-fuzz"))])
def test_connect_four_has_the_published_number_of_positions_after_each_ply(plies: int) -> None:
    game = games.load("connect4_2p")
    state = game.start(1)
    counts = [1]
    for _ in range(plies):
        state = children(game, state.take(~game.done(state)))
        first = np.unique(connect_four_code(state), return_index=True)[1]
        assert len(np.unique(game.identity(state))) == len(first)
        state = state.take(first)
        counts.append(len(first))
    assert counts == DISTINCT_AFTER[: plies + 1]


@pytest.mark.system
@pytest.mark.parametrize("key", CONFIGS)
def test_the_batch_agrees_with_a_scalar_reference_player(key: str) -> None:
    game = games.load(key)
    count = 2 if "hexagonal" in key or "19" in key else 6
    generator = random.Random(key)
    references = [ReferencePlayer(key) for _ in range(count)]
    state = game.start(count)
    for ply in range(game.longest):
        legal = [reference.legal() for reference in references]
        assert game.legal(state).tolist() == legal
        if not any(any(row) for row in legal):
            break
        actions = []
        for row in legal:
            open_columns = [a for a, fits in enumerate(row) if fits]
            # Spreading the moves produces long games. A finished game gets an arbitrary action and must ignore it.
            actions.append(generator.choice(open_columns) if open_columns else ply % game.actions)
        state = game.step(state, np.array(actions))
        for reference, row, action in zip(references, legal, actions, strict=True):
            if any(row):
                reference.play(action)
        assert game.done(state).tolist() == [reference.done for reference in references]
    assert game.done(state).all()
    for row, reference in zip(game.scores(state).tolist(), references, strict=True):
        assert row == pytest.approx([float(score) for score in reference.scores()])
        assert sum(row) == pytest.approx(1)


@pytest.mark.system
@pytest.mark.parametrize("key", CONFIGS)
def test_mirrored_moves_give_the_mirrored_game(key: str) -> None:
    game = games.load(key)
    (mirror,) = game.symmetries
    moves, end = random_playout(game, seed=3, count=16)
    state, image = game.start(16), game.start(16)
    for action in moves:
        flat = game.observe(state).reshape(16, -1)
        assert np.array_equal(flat[:, mirror.cells], game.observe(image).reshape(16, -1))
        assert np.array_equal(game.legal(state)[:, mirror.actions], game.legal(image))
        state, image = game.step(state, action), game.step(image, game.actions - 1 - action)
    assert np.array_equal(image.winner, end.winner)
    assert np.array_equal(image.ply, end.ply)


@pytest.mark.parametrize("key", ["connect4_2p", "square8_3p", "hex8_4p"])
def test_a_full_board_without_a_line_is_an_even_split(key: str) -> None:
    game = games.load(key)
    _, state = random_playout(game, seed=0, count=3000)
    drawn = state.winner == -1
    assert drawn.any()
    assert (state.ply[drawn] == game.longest).all()
    assert np.allclose(game.scores(state)[drawn], 1 / game.players)
    assert np.allclose(game.scores(state).sum(1), 1)


def test_the_mover_sees_its_own_discs_under_the_same_code_in_every_seat() -> None:
    game = games.load("hex8_3p")
    state = game.start(1)
    for seat, column in enumerate((4, 4, 4)):
        assert game.mover(state).tolist() == [seat]
        state = game.step(state, np.array([column]))
    seen = game.observe(state)[0]
    # Column q = 0 starts at row 0 of the embedding: three discs, then the landing cell.
    assert seen[:5, 4].tolist() == [2, 3, 4, 1, 0]
    state = game.step(state, np.array([0]))
    assert game.observe(state)[0, :3, 4].tolist() == [4, 2, 3]


def test_boards_have_the_published_number_of_cells() -> None:
    cells = {
        key: games.load(key).longest for key in ("connect4_2p", "square8_2p", "square19_2p", "hex8_2p", "hexagonal_2p")
    }
    assert list(cells.values()) == [42, 64, 361, 61, 469]


def test_an_unknown_config_names_the_known_ones() -> None:
    with pytest.raises(WorkloadError, match=r"'chess_2p'.*connect4_2p.*hexagonal_4p"):
        games.load("chess_2p")


def test_positions_are_taken_joined_and_overwritten_row_by_row() -> None:
    game = games.load("connect4_2p")
    first = game.step(game.start(2), np.array([0, 1]))
    second = game.step(game.start(1), np.array([6]))
    joined = Drop.join([first, second])
    joined.put(np.array([0]), second)
    assert joined.heights.tolist() == [
        [0, 0, 0, 0, 0, 0, 1],
        [0, 1, 0, 0, 0, 0, 0],
        [0, 0, 0, 0, 0, 0, 1],
    ]
    assert np.array_equal(joined.take(np.array([True, False, True])).cells[0], second.cells[0])


@pytest.mark.parametrize("key", ["connect4_2p", "hex8_3p", "square19_2p"])
def test_lines_that_can_still_be_completed_count_the_square_of_their_discs(key: str) -> None:
    game, config = games.load(key), CONFIGS[key]
    place = board(config.board)
    windows = place.windows(config.k)
    generator = np.random.default_rng(3)
    state = game.start(4)
    for _ in range(place.cells // 3):
        state = game.step(state, np.where(game.legal(state), generator.random(game.legal(state).shape), -1).argmax(1))
    found = game.lines(state)
    for row, column in zip(*np.nonzero(game.legal(state)), strict=True):
        cells = state.cells[row]
        landing = place.columns[column][state.heights[row, column]]
        expected = [0, 0]
        for line in windows[landing]:
            for first in range(config.k):
                others = [cell for cell in line[first : first + config.k] if cell != landing]
                seats = {cells[cell] if cell != OFF_BOARD else OFF_BOARD for cell in others} - {0}
                if len(seats) == 1 and OFF_BOARD not in seats:
                    mine = seats == {game.mover(state)[row] + 1}
                    expected[not mine] += sum(cells[cell] != 0 for cell in others) ** 2
        assert [found[0][row, column], found[1][row, column]] == expected
