"""The search, self-play and game files in games with chance."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyspiel
import pytest
import torch

from executors.game_rules import openspiel_rules
from executors.workloads import benchmark, recorder, selfplay, shards
from executors.workloads.contract import StopSignal
from executors.workloads.engines import GumbelMcts, Random
from executors.workloads.evaluator import Evaluator
from executors.workloads.games.base import Array
from executors.workloads.games.chance import pick_outcomes, resolve_chance
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.nn import net
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.search import GumbelSearch, Improved
from tests.executors.workloads.test_batched_search import TableNetwork

DICE_GAMES = ("backgammon", "pig(winscore=20,players=3)", "einstein_wurfelt_nicht", "maedn", "yacht", "banqi")
#: A game tree. A node is the winning seat, `(seat, children)`, or `(probabilities, children)` for a chance event.
Tree = int | tuple[int | Sequence[float], Sequence["Tree"]]


class TreeGame(pyspiel.Game):
    tree: Tree = 0
    type = pyspiel.GameType(
        *("tree_with_chance", "Tree", pyspiel.GameType.Dynamics.SEQUENTIAL),
        *(pyspiel.GameType.ChanceMode.EXPLICIT_STOCHASTIC, pyspiel.GameType.Information.PERFECT_INFORMATION),
        *(pyspiel.GameType.Utility.CONSTANT_SUM, pyspiel.GameType.RewardModel.TERMINAL, 3, 3),
        *(False, False, False, True, {}),
    )

    def __init__(self, params: Any = None) -> None:
        super().__init__(self.type, pyspiel.GameInfo(4, 5_000, 3, 0.0, 1.0, 1.0, 10), {})

    def new_initial_state(self) -> TreeState:
        return TreeState(self)

    def make_py_observer(self, iig_obs_type: Any = None, params: Any = None) -> HistoryObserver:
        return HistoryObserver()


class TreeState(pyspiel.State):
    def find_node(self) -> Any:
        node: Any = TreeGame.tree
        for action in self.history():
            node = node[1][action]
        return node

    def is_terminal(self) -> bool:
        return isinstance(self.find_node(), int)

    def current_player(self) -> int:
        if self.is_terminal():
            return pyspiel.PlayerId.TERMINAL
        return seat if isinstance(seat := self.find_node()[0], int) else pyspiel.PlayerId.CHANCE

    def chance_outcomes(self) -> list[tuple[int, float]]:
        return list(enumerate(self.find_node()[0]))

    def _legal_actions(self, player: int) -> list[int]:
        return list(range(len(self.find_node()[1])))

    def _apply_action(self, action: int) -> None:
        """The history is the whole state."""

    def returns(self) -> list[float]:
        return [float(seat == self.find_node()) for seat in range(3)]


class HistoryObserver:
    def __init__(self) -> None:
        self.tensor = np.zeros(6, np.float32)
        self.dict = {"history": self.tensor}

    def set_from(self, state: TreeState, player: int) -> None:
        self.tensor[:] = [*state.history(), *[-1] * 6][:6]

    def string_from(self, state: TreeState, player: int) -> str:
        return state.history_str()


@pytest.fixture
def load_tree(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A registered game would stay in OpenSpiel's list for all other tests."""

    def load(tree: Tree) -> OpenSpielGame:
        monkeypatch.setattr(TreeGame, "tree", tree)
        monkeypatch.setattr(openspiel_rules, "load", lambda _: TreeGame())
        return OpenSpielGame("tree", "tree")

    return load


def search_start(game: OpenSpielGame, simulations: int, noise: Array | None = None) -> Improved:
    """Search with a network that knows nothing."""

    def predict(rows: Array) -> tuple[Array, Array]:
        return np.zeros((len(rows), game.actions)), np.full((len(rows), game.players), 1 / game.players)

    noise = np.zeros((1, game.actions)) if noise is None else noise
    return GumbelSearch(game, Evaluator(game, predict, foresight=False), simulations).run(game.start(len(noise)), noise)


def test_outcomes_count_by_their_probabilities_and_not_by_their_number(load_tree: Any) -> None:
    many_rare_wins = ((0.1, 0.1, 0.1, 0.7), (0, 0, 0, 1))
    one_likely_win = ((0.2, 0.0, 0.6, 0.2), (1, 0, 0, 2))
    result = search_start(load_tree((0, (many_rare_wins, one_likely_win))), 64)
    assert result.action[0] == 1
    assert result.score[0] == pytest.approx(0.6, abs=1e-3)


def test_chance_events_in_a_row_are_independent(load_tree: Any) -> None:
    halves = (0.5, 0.5)
    equal_coins_win = (halves, ((halves, (0, 1)), (halves, (1, 0))))
    two_heads_win = (halves, ((halves, (0, 1)), (halves, (1, 1))))
    assert search_start(load_tree((0, (equal_coins_win,))), 32).score[0] == pytest.approx(0.5, abs=1e-3)
    assert search_start(load_tree((0, (two_heads_win,))), 32).score[0] == pytest.approx(0.25, abs=1e-3)


def test_each_player_below_a_chance_event_plays_for_itself(load_tree: Any) -> None:
    own_second_move, rival_must_lose, rival_can_win = (0, (1, 0)), (1, (0,)), (2, (0, 2))
    choices = ((0.3, 0.7), (own_second_move, rival_can_win)), ((0.4, 0.4, 0.2), (own_second_move, rival_must_lose, 2))
    result = search_start(load_tree((0, choices)), 400)
    assert result.action[0] == 1
    assert result.score[0] == pytest.approx(0.8, abs=0.03)


def test_samples_of_thousands_of_unequal_outcomes_are_unbiased(load_tree: Any) -> None:
    # The first 1,000 outcomes win, and have a third of the probability, like the network's score.
    probabilities = [1 / 3_000] * 2_000 + [1 / 9_000] * 3_000
    game = load_tree((0, ((probabilities, [0] * 1_000 + [1] * 4_000),)))
    scores = np.concatenate([search_start(game, 16, np.full((1, 4), noise)).score for noise in range(40)])
    assert scores.std() > 0
    assert scores.mean() == pytest.approx(1 / 3, abs=0.015)


def test_the_moves_of_a_position_are_compared_with_the_same_dice(load_tree: Any) -> None:
    lottery = ([0.01] * 100, [index * 7 % 3 for index in range(100)])
    assert search_start(load_tree((0, (lottery, lottery))), 16).policy[0, :2] == pytest.approx([0.5, 0.5])


@pytest.mark.parametrize("probabilities", [(), (0.5, 0.4), (float("nan"), 1.0)])
def test_an_invalid_distribution_is_an_error(load_tree: Any, probabilities: Sequence[float]) -> None:
    with pytest.raises(ValueError, match="probabilities"):
        search_start(load_tree((0, ((probabilities, (0, 1)),))), 4)


def test_the_real_game_gets_each_outcome_as_often_as_its_probability(load_tree: Any) -> None:
    game = load_tree(((0.0, 0.25, 0.0, 0.75, 0.0), (0, 0, 0, 0, 0)))
    quantiles = np.append((np.arange(1, 200) + 0.5) / 200, 0)
    assert np.bincount(pick_outcomes(game.start(200), quantiles)).tolist() == [0, 50, 0, 150]
    with pytest.raises(ValueError, match="chance node"):
        search_start(game, 4)


def test_a_game_that_chance_can_end_before_the_first_move_is_recorded(load_tree: Any) -> None:
    game, generator = load_tree(((0.5, 0.5), (2, (1, (((0.5, 0.5), (0, 1)),))))), np.random.default_rng(1)
    positions = play_games(game, Random(game, generator), 6)
    assert positions.ply.tolist() == [0, 1] * 6
    assert (positions.target == positions.score).all()


@pytest.mark.parametrize("rules", DICE_GAMES)
def test_a_greedy_search_depends_only_on_its_position(rules: str) -> None:
    game, generator = OpenSpielGame("game", rules), np.random.default_rng(1)
    roots, noise = benchmark.random_positions(game, 4, generator), np.zeros((4, game.actions))
    evaluate = Evaluator(game, TableNetwork(game), foresight=False)
    histories = [position.history() for position in roots.states]
    together = GumbelSearch(game, evaluate, 24, considered=4).run(roots, noise)
    assert [position.history() for position in roots.states] == histories
    for row in np.flatnonzero(game.legal(roots).sum(1) > 1):  # A forced move gets less search in a batch.
        # A plain function takes the search's general path.
        search = GumbelSearch(game, evaluate.__call__, 24, considered=4)
        alone = search.run(game.wrap_position(roots.states[row]), noise[row : row + 1])
        assert alone.action[0] == together.action[row]
        assert np.allclose(alone.policy[0], together.policy[row], atol=1e-5)


def play_games(game: OpenSpielGame, engine: Any, count: int) -> Any:
    games = recorder.Recorder(game, 0, count)
    seating, generator = selfplay.Seating(game, [engine]), np.random.default_rng(2)
    list(selfplay.play(game, seating, games, count, 2, 2, generator, StopSignal()))
    return games.drain()


@pytest.mark.parametrize("rules", DICE_GAMES)
def test_a_stored_game_has_every_position_and_outcome(rules: str, tmp_path: Path) -> None:
    game = OpenSpielGame("game", rules)
    positions = play_games(game, Random(game, np.random.default_rng(1)), 3)
    shards.write(tmp_path / "games.npz", game.key, positions, game.openspiel, has_chance=True)
    stored: Any = shards.read_for(tmp_path / "games.npz", game)
    assert stored.games == 3
    for number in range(3):
        rows, states = stored.take(stored.game == number), [game.start(1)]
        for action in rows.moves[rows.moves != shards.NO_ACTION]:
            assert action in states[-1].states[0].legal_actions()
            states.append(game.step(states[-1], np.array([action])))
        replayed = type(states[0]).join(states[-1 - len(rows) : -1])
        assert np.array_equal(game.observe(replayed), rows.observation)
        assert np.array_equal(replayed.chance, rows.policy.sum(1) == 0)
        assert np.array_equal(np.roll(game.scores(states[-1])[0], -replayed.mover[0]).astype("f2"), rows.score[0])


def test_a_chance_node_learns_the_score_of_the_position_that_followed() -> None:
    game = OpenSpielGame("game", "pig(winscore=10)")
    rows = play_games(game, GumbelMcts(game, TableNetwork(game), np.random.default_rng(1), 4, 4, 1.0, False), 4)
    movers, is_chance = rows.observation[:, -2:, 0, 0].argmax(1), rows.policy.sum(1) == 0
    first_seat_targets = rows.target[np.arange(len(rows)), movers]
    inner_rows = np.flatnonzero(is_chance[:-1] & (rows.ply[1:] > 0))
    assert np.array_equal(first_seat_targets[inner_rows], first_seat_targets[inner_rows + 1])
    weights = recorder.weigh_estimates(game, rows)
    estimates = recorder.beliefs(rows.score.astype("f4"), rows.target.astype("f4"), rows.ply, movers, weights)
    assert np.isnan(estimates[is_chance]).all()
    assert -0.01 < np.nanmin(estimates) < np.nanmax(estimates) < 1.01


def test_the_network_sees_the_second_half_of_a_double() -> None:
    game, generator = OpenSpielGame("game", "backgammon"), np.random.default_rng(1)
    state = resolve_chance(game, game.start(1), generator)
    state = game.step(state, np.array(state.choices[0][:1]))
    first_half = game.step(state, np.array([30]))
    second_half = game.step(first_half, np.array(first_half.choices[0][:1]))
    assert second_half.mover == first_half.mover != state.mover
    flags = [game.observe(each)[0, -5:-3, 0, 0].tolist() for each in (state, first_half, second_half)]
    assert flags == [[1, 0], [0, 0], [0, 1]]


def test_a_random_starting_position_is_chance_without_luck() -> None:
    rules = "chess(chess960=true)"
    game = OpenSpielGame("game", rules)
    assert game.has_chance
    assert len(set(game.identity(resolve_chance(game, game.start(8), np.random.default_rng(1))))) == 8
    assert game.observe(game.start(1)).shape[1] == game.planes
    assert openspiel_rules.measure_game_properties("pig(winscore=10)").has_luck
    assert not openspiel_rules.measure_game_properties(rules).has_luck


@pytest.mark.parametrize("goal", [15, 20, 99])
def test_the_scores_of_pig_are_never_read_as_a_board(goal: int) -> None:
    assert OpenSpielGame("game", f"pig(winscore={goal})").cells == 1


def test_self_play_tries_moves_that_the_search_dislikes_and_does_not_learn_from_their_results(load_tree: Any) -> None:
    game = load_tree((0, ((0, (0, 1)),)))  # The first player wins unless its second move is action 1.
    rows = play_games(game, GumbelMcts(game, TableNetwork(game), np.random.default_rng(1), 8, 8, 1.0, False), 200)
    is_lost = rows.score[:, 0] == 0
    assert 0 < is_lost.mean() < 0.1
    assert (rows.target[is_lost, 0] > 0.8).all()


def test_the_games_of_an_untrained_network_teach_their_results() -> None:
    game = OpenSpielGame("game", "pig(winscore=20)")

    def predict(rows: Array) -> tuple[Array, Array]:
        return np.zeros((len(rows), 2)), np.full((len(rows), 2), 0.5)

    rows = play_games(game, GumbelMcts(game, predict, np.random.default_rng(1), 2, 2, 1.0, False), 4)
    assert np.array_equal(rows.target, rows.score)


def test_a_dense_network_plays_as_its_convolutions_would() -> None:
    game = OpenSpielGame("game", "pig(winscore=10)")
    network = net.untrained(game, NetSpec.of(game, 8, 1, architecture=2), 1)
    features = torch.randn(16, 8, 1, 1, generator=torch.Generator().manual_seed(1))
    layer = network.blocks[0].first
    layer.train()(3 * features + 1)  # The normalization gets statistics of its own.
    expected = layer.norm.eval()(torch.nn.functional.conv2d(features, layer.convolution.weight)).relu()
    assert torch.allclose(layer.eval()(features), expected, atol=1e-5)
