from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest

from executors.workloads import games
from executors.workloads.evaluator import IMPOSSIBLE, Evaluation, Evaluator, Network
from executors.workloads.games.base import Array
from executors.workloads.games.dropk import Drop, DropK
from executors.workloads.nn import net
from executors.workloads.nn.compiled import Compiled
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.search import GumbelSearch, halving_schedule


def flat(game: DropK) -> Callable[[Drop], Evaluation]:
    """Return an evaluator that uses only the game rules."""

    def evaluate(state: Drop) -> Evaluation:
        legal = game.legal(state)
        scores = np.where(game.done(state)[:, None], game.scores(state), np.float32(1 / game.players))
        return Evaluation(np.where(legal, np.float32(0), IMPOSSIBLE), scores)

    return evaluate


def even(game: DropK) -> Network:
    """Return a network with uniform outputs."""

    def answer(observation: Array) -> tuple[Array, Array]:
        shape = len(observation), game.players
        return np.zeros((len(observation), game.actions), np.float32), np.full(shape, 1 / game.players, np.float32)

    return answer


def compiled(network: net.Net) -> Compiled:
    """Compile the network as a CPU job would."""
    weights = {name: value.numpy() for name, value in network.state_dict().items()}
    return Compiled(games.load(network.spec.config), weights, network.spec, threads=1)


def after(game: DropK, *lines: list[int]) -> Drop:
    """Return the positions after playing the given columns. Each list is one game, and all have the same length."""
    state = game.start(len(lines))
    for action in np.array(lines).T:
        state = game.step(state, action)
    return state


def quiet(game: DropK, state: Drop) -> Array:
    return np.zeros(game.legal(state).shape)


def test_halving_spends_every_simulation_and_halves_the_field() -> None:
    assert halving_schedule(4, 16) == [0, 0, 0, 0, 1, 1, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5]
    assert halving_schedule(1, 3) == [0, 1, 2]
    for considered in range(20):
        assert len(halving_schedule(considered, 24)) == 24


@pytest.mark.parametrize("simulations", [8, 32])
def test_the_search_takes_a_win_at_once_in_every_game_of_the_batch(simulations: int) -> None:
    game = games.load("connect4_2p")
    state = after(game, [0, 1, 0, 1, 0, 1], [6, 5, 6, 5, 6, 5], [2, 2, 3, 3, 4, 4])
    search = GumbelSearch(game, flat(game), simulations)
    found = search.run(state, quiet(game, state))
    assert found.action[:2].tolist() == [0, 6]
    assert int(found.action[2]) in (1, 5)
    assert (found.score > 0.9).all()
    won = game.step(state, found.action)
    assert won.winner.tolist() == [0, 0, 0]


def test_the_search_blocks_a_threat_it_can_see() -> None:
    game = games.load("connect4_2p")
    state = after(game, [0, 1, 0, 1, 0], [6, 3, 6, 3, 6])
    found = GumbelSearch(game, flat(game), 256).run(state, quiet(game, state))
    assert found.action.tolist() == [0, 6]


def test_with_three_players_each_seat_wants_its_own_win() -> None:
    game = games.load("hex8_3p")
    # Seats 0, 1 and 2 build columns 2, 4 and 6; seat 0 is to move and completes four.
    state = after(game, [2, 4, 6, 2, 4, 6, 2, 4, 6])
    search = GumbelSearch(game, flat(game), 32)
    found = search.run(state, quiet(game, state))
    assert found.action.tolist() == [2]
    # After seat 0 plays elsewhere, seat 1 takes its own win instead of blocking seat 2.
    state = game.step(state, np.array([0]))
    assert search.run(state, quiet(game, state)).action.tolist() == [4]


@pytest.mark.system
def test_the_improved_policy_is_a_distribution_over_legal_actions() -> None:
    game = games.load("hex8_3p")
    generator = np.random.default_rng(1)
    evaluate = Evaluator(game, compiled(net.untrained(game, NetSpec(game.key, 8, 1), 4)), foresight=False)
    state = game.start(16)
    for _ in range(30):
        going_on = state.take(~game.done(state))
        noise = generator.gumbel(size=(len(going_on.ply), game.actions))
        found = GumbelSearch(game, evaluate, 12).run(going_on, noise)
        legal = game.legal(going_on)
        assert np.allclose(found.policy.sum(1), 1)
        assert (found.policy[~legal] == 0).all()
        assert legal[np.arange(len(legal)), found.action].all()
        state = game.step(going_on, found.action)
        if game.done(state).all():
            return
        state = state.take(np.arange(16) % len(state.ply))


def test_network_outputs_are_relative_to_the_player_to_move() -> None:
    game = games.load("square8_3p")
    state = game.step(game.start(1), np.array([3]))

    def answer(observation: Array) -> tuple[Array, Array]:
        return np.zeros((1, 8), np.float32), np.array([[0.5, 0.3, 0.2]], np.float32)

    assert np.allclose(Evaluator(game, answer, foresight=False)(state).scores, [[0.2, 0.5, 0.3]])


def test_the_network_is_asked_about_each_position_once() -> None:
    game = games.load("connect4_2p")
    asked: list[int] = []

    def answer(observation: Array) -> tuple[Array, Array]:
        asked.append(len(observation))
        discs = (observation >= 2).sum((1, 2))[:, None].astype(np.float32)
        return np.tile(discs, (1, 7)), np.tile(discs, (1, 2))

    evaluate = Evaluator(game, answer, foresight=True)
    # The first two are one position, reached in different orders.
    state = after(game, [0, 1, 2], [2, 1, 0], [3, 3, 3])
    found = evaluate(state)
    assert found.logits.tolist() == [[3.0] * 7] * 3
    assert evaluate(game.start(2)).logits.tolist() == [[0.0] * 7] * 2
    assert np.array_equal(evaluate(state).scores, found.scores)
    assert asked == [2, 1]


def test_searches_of_one_batch_do_not_depend_on_each_other() -> None:
    game = games.load("connect4_2p")
    search = GumbelSearch(game, flat(game), 24)
    state = after(game, [3, 3, 2], [0, 6, 1], [5, 4, 4])
    noise = np.random.default_rng(5).random((3, 7))
    together = search.run(state, noise)
    for row in range(3):
        alone = search.run(state.take(np.array([row])), noise[row : row + 1])
        assert np.allclose(alone.policy[0], together.policy[row])
        assert int(alone.action[0]) == int(together.action[row])


def test_lookahead_selects_only_the_winning_action_with_full_value() -> None:
    game = games.load("connect4_2p")
    state = after(game, [0, 1, 0, 1, 0, 1], [0, 1, 2, 3, 4, 5])
    wins = game.winning(state)
    assert wins.tolist() == [[True, *[False] * 6], [False] * 7]
    plain = flat(game)(state)
    seen = Evaluator(game, even(game), foresight=True)(state)
    assert seen.logits[0].tolist() == [0.0, *[IMPOSSIBLE] * 6]
    assert seen.scores[0].tolist() == [1.0, 0.0]
    assert np.array_equal(seen.logits[1], plain.logits[1])
    assert np.array_equal(seen.scores[1], plain.scores[1])


def test_lookahead_blocks_with_one_visit_per_action() -> None:
    game = games.load("connect4_2p")
    state = after(game, [0, 1, 0, 1, 0], [6, 3, 6, 3, 6])
    found = GumbelSearch(game, Evaluator(game, even(game), foresight=True), 8).run(state, quiet(game, state))
    assert found.action.tolist() == [0, 6]
    assert (found.policy.max(1) > 0.99).all()


def test_foresight_leaves_finished_games_alone() -> None:
    game = games.load("connect4_2p")
    over = after(game, [0, 1, 0, 1, 0, 1, 0])
    assert game.done(over).all()
    seen = Evaluator(game, even(game), foresight=True)(over)
    assert seen.scores.tolist() == [[1.0, 0.0]]


def search_with_advantage(advantage: float, score_span: float) -> Array:
    """Return the logits of the improved policy, minus their minimum, if only column 0 is better than a draw."""
    game = games.load("connect4_2p")
    best_board = game.observe(after(game, [0]))

    def evaluate(state: Drop) -> Evaluation:
        first_seat_score = 0.5 + advantage * (game.observe(state) == best_board).all((1, 2))
        scores = np.stack([first_seat_score, 1 - first_seat_score], 1).astype(np.float32)
        return Evaluation(flat(game)(state).logits, scores)

    state = game.start(1)
    search = GumbelSearch(game, evaluate, game.actions, considered=game.actions, score_span=score_span)
    logits = np.log(search.run(state, quiet(game, state)).policy[0])
    return logits - logits.min()


def test_small_differences_between_scores_are_stretched_to_the_span() -> None:
    assert search_with_advantage(0.02, score_span=0).max() < 1.1
    logits = search_with_advantage(0.02, score_span=5)
    assert 4.5 < logits[0] <= 5
    assert not logits[1:].any()


@pytest.mark.parametrize("advantage", [0, 0.3], ids=["equal scores", "a clear best move"])
def test_the_span_neither_invents_nor_shrinks_a_difference(advantage: float) -> None:
    assert search_with_advantage(advantage, 5) == pytest.approx(search_with_advantage(advantage, 0), abs=1e-3)
