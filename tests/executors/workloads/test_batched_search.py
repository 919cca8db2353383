"""The search gives the same results however its simulations are batched."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from executors.workloads import benchmark, games, search
from executors.workloads._search.trees import TreeBatch
from executors.workloads.contract import StopSignal
from executors.workloads.evaluator import IMPOSSIBLE, Evaluator
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.search import GumbelSearch, halving_schedule, softmax
from executors.workloads.trained_model import wrap_position

#: Less than the size of any state of Go.
GO_STATE_BYTES = 9_000


class TableNetwork:
    """A network with arbitrary outputs that do not depend on the batch."""

    def __init__(self, game: AnyGame) -> None:
        generator = np.random.default_rng(0)
        self._keys = generator.integers(1000, size=game.observe(game.start(1)).size)
        self._logits = generator.normal(0, 2, (997, game.actions)).astype(np.float32)
        self._scores = generator.dirichlet([4] * game.players, 997).astype(np.float32)

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        rows = observation.reshape(len(observation), -1).astype(np.int64) @ self._keys % 997
        return self._logits[rows], self._scores[rows]


class SlowDevice(TableNetwork):
    """Records how many batches are in flight whenever the search waits for one."""

    def __init__(self, game: AnyGame) -> None:
        super().__init__(game)
        self._pending = 0
        self.in_flight: list[int] = []

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        self._pending += 1

        def result() -> tuple[Array, Array]:
            self.in_flight.append(self._pending)
            self._pending -= 1
            return self(observation)

        return result


class ReferenceSearchNode:
    """An unbatched Gumbel search that runs one simulation at a time."""

    def __init__(self, evaluate: Evaluator, state: State, span: float, *, is_root: bool = False) -> None:
        self.evaluate, self.state, self.span, game = evaluate, state, span, evaluate.game
        evaluation = evaluate(state)
        self.logits, self.scores, self.mover = evaluation.logits, evaluation.scores[0], int(game.mover(state)[0])
        if game.actions > 2 * search.KEPT_ACTIONS and not is_root:
            self.logits[0, np.argsort(-self.logits[0])[search.KEPT_ACTIONS :]] = IMPOSSIBLE
        self.visits, self.totals = np.zeros((2, 1, game.actions), np.float32)
        self.children: dict[int, ReferenceSearchNode] = {}

    def complete_scores(self) -> Array:
        """Unvisited actions get the mixed value of Danihelka et al., appendix D, equation 33."""
        means, priors = self.totals / np.maximum(self.visits, 1), softmax(self.logits) * (self.visits > 0)
        visited_mean, count = (priors * means).sum() / max(priors.sum(), 1e-12), self.visits.sum()
        return np.where(self.visits > 0, means, (self.scores[self.mover] + count * visited_mean) / (1 + count))

    def sigma(self) -> Array:
        advantages = self.complete_scores() - self.complete_scores().min()
        return max(search.VISIT_OFFSET + self.visits.max(), self.span / (advantages.max() + 1e-3)) * advantages

    def simulate(self, action: int | None = None) -> Array:
        if self.evaluate.game.done(self.state)[0]:
            return self.scores
        if action is None:
            deficit = softmax(self.logits + self.sigma()) - self.visits / (1 + self.visits.sum())
            action = int(np.where(self.logits > IMPOSSIBLE / 2, deficit, IMPOSSIBLE).argmax())
        if action in self.children:
            scores = self.children[action].simulate()
        else:
            self.children[action] = ReferenceSearchNode(
                self.evaluate, self.evaluate.game.step(self.state, np.array([action])), self.span
            )
            scores = self.children[action].scores
        self.visits[0, action] += 1
        self.totals[0, action] += scores[self.mover]
        return scores


@pytest.mark.system
@pytest.mark.parametrize(
    ("key", "rules", "simulations", "span"),
    [
        ("connect4_2p", "", 30, 0),
        ("hex8_3p", "", 5, 0),
        ("square8_4p", "", 33, 20),
        ("game", "mancala", 21, 0),
        ("game", "pentago", 40, 0),
        ("game", "othello", 64, 0),
        ("game", "chinese_checkers(players=3)", 48, 0),
        ("game", "python_tic_tac_toe", 64, 0),
    ],
)
def test_rounds_give_the_result_of_single_simulations(key: str, rules: str, simulations: int, span: float) -> None:
    game, generator = games.load(key, rules), np.random.default_rng(1)
    evaluate = Evaluator(game, TableNetwork(game), foresight=not rules)
    state, noise = benchmark.random_positions(game, 5, generator), generator.gumbel(size=(5, game.actions))
    result = GumbelSearch(game, evaluate, simulations, score_span=span).run(state, noise)
    for row in range(5):
        root = ReferenceSearchNode(evaluate, state.take(np.array([row])), span, is_root=True)
        legal = root.logits > IMPOSSIBLE / 2

        def best(visits: float, root: ReferenceSearchNode = root, legal: Array = legal, row: int = row) -> int:
            return int(
                np.where(legal & (root.visits == visits), noise[row] + root.logits + root.sigma(), -np.inf).argmax()
            )

        for visits in halving_schedule(min(int(legal.sum()), 16), simulations):
            root.simulate(best(visits))
        assert result.action[row] == best(root.visits.max())
        policy = softmax(root.logits + root.sigma())
        assert np.allclose(result.policy[row], policy[0], atol=1e-4)
        if legal.sum() > 1:  # A forced move gets fewer simulations.
            assert result.score[row] == pytest.approx((policy * root.complete_scores()).sum(), abs=1e-4)


def search_with_limited_choices(simulations: int, *choice_counts: int, noise: float = 1) -> tuple[int, int]:
    """Search the first position of Hex with some of its moves. Return the network's calls and positions."""
    game = games.load("game", "hex(board_size=7)")
    start, network = game.start(1).states[0], benchmark.CountedNetwork(TableNetwork(game))
    roots = [wrap_position(game, start, range(row, row + count)) for row, count in enumerate(choice_counts)]
    noises = np.full((len(roots), game.actions), noise)
    GumbelSearch(game, Evaluator(game, network, foresight=False), simulations).run(type(roots[0]).join(roots), noises)
    return network.calls, network.positions


@pytest.mark.parametrize(("simulations", "choice_count"), [(64, 1), (256, 1), (256, 2), (256, 5)])
def test_a_position_with_few_moves_does_not_hold_up_its_batch(simulations: int, choice_count: int) -> None:
    usual_calls, _ = search_with_limited_choices(simulations, 20, 20)
    assert search_with_limited_choices(simulations, 20, choice_count)[0] == usual_calls
    assert search_with_limited_choices(simulations, choice_count)[1] > 0.8 * simulations, "alone, it is searched fully"
    greedy_calls, _ = search_with_limited_choices(simulations, 20, choice_count, noise=0)
    assert (greedy_calls == usual_calls) is (choice_count == 1), "a match keeps its strength"


def test_the_trees_in_memory_are_limited_by_their_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    tree_counts: list[int] = []

    def create_trees(game: AnyGame, settings: Array, sizes: Array, noise: Array, *others: Any) -> TreeBatch:
        tree_counts.append(len(noise))
        return TreeBatch(game, settings, sizes, noise, *others)

    def search_game(rules: str) -> Array:
        game, generator = games.load("game", rules), np.random.default_rng(1)
        state, noise = benchmark.random_positions(game, 64, generator), generator.gumbel(size=(64, game.actions))
        tree_counts.clear()
        return GumbelSearch(game, Evaluator(game, SlowDevice(game), foresight=False), 8).run(state, noise).policy

    monkeypatch.setattr(search, "TreeBatch", create_trees)
    policies = search_game("go(board_size=5)")
    monkeypatch.setattr(search, "_MEASURED_FROM_NODES", 0)
    monkeypatch.setattr(search, "_TREE_BYTES", 2 << 20)
    search_game("othello")
    assert tree_counts == [32, 32]
    assert np.array_equal(search_game("go(board_size=5)"), policies)
    assert 2 * max(tree_counts) * 9 * GO_STATE_BYTES <= 2 << 20


def test_a_device_has_a_second_batch_while_the_search_waits_and_the_result_is_unchanged() -> None:
    game, generator = games.load("square19_2p"), np.random.default_rng(1)
    state, noise = benchmark.random_positions(game, 65, generator), generator.gumbel(size=(65, game.actions))
    device = SlowDevice(game)
    serial, overlapped = (
        GumbelSearch(game, Evaluator(game, network, foresight=True), 48).run(state, noise)
        for network in (TableNetwork(game), device)
    )
    assert (serial.action == overlapped.action).all()
    assert np.allclose(serial.policy, overlapped.policy)
    assert set(device.in_flight[:-1]) == {2}
    assert len(device.in_flight) < 48


def test_the_benchmark_reports_a_share(capsys: pytest.CaptureFixture[str]) -> None:
    words = "--config connect4_2p --channels 4 --blocks 0 --batch 4 --simulations 4 --seconds 0"
    assert benchmark.main(words.split(), StopSignal()) == 0
    assert "%" in capsys.readouterr().out
