"""The search gives the same results however its simulations are batched."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest

from executors.workloads import benchmark, games, search
from executors.workloads.contract import StopSignal
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.search import IMPOSSIBLE, Evaluator, GumbelSearch, halving_schedule, softmax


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

    def __init__(self, evaluate: Evaluator, state: State) -> None:
        self.evaluate, self.state, game = evaluate, state, evaluate.game
        evaluation = evaluate(state)
        self.logits, self.scores, self.mover = evaluation.logits, evaluation.scores[0], int(game.mover(state)[0])
        self.visits, self.totals = np.zeros((2, 1, game.actions), np.float32)
        self.children: dict[int, ReferenceSearchNode] = {}

    def sigma(self) -> Array:
        completed = search._compute_completed_q_values(
            self.logits, self.scores[self.mover, None], self.visits, self.totals
        )
        return (search.VISIT_OFFSET + self.visits.max()) * completed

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
                self.evaluate, self.evaluate.game.step(self.state, np.array([action]))
            )
            scores = self.children[action].scores
        self.visits[0, action] += 1
        self.totals[0, action] += scores[self.mover]
        return scores


@pytest.mark.system
@pytest.mark.parametrize(
    ("key", "rules", "simulations"),
    [("connect4_2p", "", 30), ("hex8_3p", "", 5), ("game", "mancala", 21), ("game", "pentago", 40)],
)
def test_rounds_give_the_result_of_single_simulations(key: str, rules: str, simulations: int) -> None:
    game, generator = games.load(key, rules), np.random.default_rng(1)
    evaluate = Evaluator(game, TableNetwork(game), foresight=not rules)
    state, noise = benchmark.random_positions(game, 5, generator), generator.gumbel(size=(5, game.actions))
    result = GumbelSearch(game, evaluate, simulations).run(state, noise)
    for row in range(5):
        root = ReferenceSearchNode(evaluate, state.take(np.array([row])))
        legal = root.logits > IMPOSSIBLE / 2

        def best(visits: float, root: ReferenceSearchNode = root, legal: Array = legal, row: int = row) -> int:
            return int(
                np.where(legal & (root.visits == visits), noise[row] + root.logits + root.sigma(), -np.inf).argmax()
            )

        for visits in halving_schedule(min(int(legal.sum()), 16), simulations):
            root.simulate(best(visits))
        assert result.action[row] == best(root.visits.max())
        assert np.allclose(result.policy[row], softmax(root.logits + root.sigma())[0], atol=1e-4)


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
