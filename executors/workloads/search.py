"""Gumbel search over many games at once, the trees held in arrays.

Root: actions sampled without replacement by Gumbel noise, halved in rounds; inside the tree: the action that
brings the visits closest to the improved policy. After Danihelka et al., "Policy improvement by planning with
Gumbel" (ICLR 2022), sections 3 to 5. With more than two players every edge keeps the score of the
seat that chooses it (max-n).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic

import numpy as np

from executors.workloads.games.base import Array, Game, S

IMPOSSIBLE = np.float32(-1e9)
#: how much searched scores weigh against the logits before anything was visited
VISIT_OFFSET = 50.0

#: observation int8 [batch, height, width] -> logits [batch, actions] and scores [batch, players], the mover's first
Network = Callable[[Array], tuple[Array, Array]]


@dataclass(frozen=True, slots=True)
class Evaluation:
    """Beliefs about a batch: logits [batch, actions], illegal ones IMPOSSIBLE; scores [batch, seats]."""

    logits: Array
    scores: Array


def softmax(logits: Array) -> Array:
    """Each row's exponentials, summing to one."""
    powers = np.exp(logits - logits.max(1, keepdims=True))
    shares: Array = powers / powers.sum(1, keepdims=True)
    return shares


class Evaluator(Generic[S]):
    """Says what to believe about positions: the rules where they are certain, else the network.

    With ``foresight`` a mover who can win at once does; its other actions count as impossible. That costs less
    than the network's forward pass and lets a search of few simulations see every threat of the next seat.

    The network is asked about each position once: searches of successive plies and of games with the same opening
    meet many positions again. Each place of the memory keeps the last answer that fell to it.
    """

    PLACES = 1 << 16

    def __init__(self, game: Game[S], network: Network, *, foresight: bool) -> None:
        self.game = game
        self.network = network
        self.foresight = foresight
        self._identities = np.zeros(self.PLACES, np.uint64)
        self._filled = np.zeros(self.PLACES, np.bool_)
        self._logits = np.zeros((self.PLACES, game.actions), np.float32)
        self._scores = np.zeros((self.PLACES, game.players), np.float32)
        # By mover: after how many turns each seat moves.
        self._turns = (np.arange(game.players) - np.arange(game.players)[:, None]) % game.players

    def __call__(self, state: S) -> Evaluation:
        game = self.game
        possible = game.legal(state)
        certain = game.done(state)
        scores = game.scores(state)
        if self.foresight:
            wins = game.winning(state)
            won = np.logical_or.reduce(np.asfortranarray(wins), 1)
            possible = np.where(won[:, None], wins, possible)
            scores[won] = game.mover(state)[won, None] == np.arange(game.players)
            certain = certain | won
        logits = np.zeros(possible.shape, np.float32)
        asked = np.flatnonzero(~certain)
        if len(asked):
            logits[asked], scores[asked] = self._ask(state, asked)
        return Evaluation(np.where(possible, logits, IMPOSSIBLE), scores)

    def _ask(self, state: S, asked: Array) -> tuple[Array, Array]:
        """The network's logits and scores by seat for some of the positions, remembered or new."""
        identity = self.game.identity(state)[asked]
        place = (identity & np.uint64(self.PLACES - 1)).astype(np.int64)
        logits, scores = self._logits.take(place, 0), self._scores.take(place, 0)
        missing = np.flatnonzero((self._identities[place] != identity) | ~self._filled[place])
        if len(missing):
            _, first, back = np.unique(identity[missing], return_index=True, return_inverse=True)
            new = missing[first]
            unknown = state.take(asked[new])
            found, relative = self.network(self.game.observe(unknown))
            by_seat = relative[np.arange(len(new))[:, None], self._turns.take(self.game.mover(unknown), 0)]
            logits[missing], scores[missing] = found.take(back, 0), by_seat.take(back, 0)
            where = place[new]
            self._identities[where], self._filled[where] = identity[new], True
            self._logits[where], self._scores[where] = found, by_seat
        return logits, scores


@dataclass(frozen=True, slots=True)
class Improved:
    """The outcome of a search: action [batch], policy [batch, actions], and the mover's score [batch]."""

    action: Array
    policy: Array
    score: Array


def halving_schedule(considered: int, simulations: int) -> list[int]:
    """For each simulation, how many visits the root action to be tried next has had so far."""
    if considered <= 1:
        return list(range(simulations))
    rounds = max(1, (considered - 1).bit_length())
    schedule: list[int] = []
    visits = [0] * considered
    left = considered
    while len(schedule) < simulations:
        for _ in range(max(1, simulations // (rounds * left))):
            schedule.extend(visits[:left])
            visits[:left] = [count + 1 for count in visits[:left]]
        left = max(2, left // 2)
    return schedule[:simulations]


class GumbelSearch(Generic[S]):
    """Searches ``simulations`` steps from every position of a batch.

    ``considered`` root actions enter the halving. A searched score q weighs
    (``VISIT_OFFSET`` + most visits) * ``score_scale`` * q against the logits.
    """

    def __init__(
        self,
        game: Game[S],
        evaluate: Callable[[S], Evaluation],
        simulations: int,
        *,
        considered: int = 16,
        score_scale: float = 1.0,
    ) -> None:
        self.game = game
        self.evaluate = evaluate
        self.simulations = simulations
        self.score_scale = score_scale
        self._most = min(considered, game.actions)
        self._schedules = np.array([halving_schedule(count, simulations) for count in range(self._most + 1)])

    def run(self, root: S, noise: Array) -> Improved:
        """Search unfinished positions; ``noise`` [batch, actions] is Gumbel(0, 1) to explore, zero not to."""
        tree = _Tree(self, root)
        logits = tree.logits[:, 0]
        legal = logits > IMPOSSIBLE / 2
        schedule = self._schedules[legal.sum(1).clip(max=self._most)]
        preference = np.where(legal, noise.astype(np.float32) + logits, IMPOSSIBLE)
        for simulation in range(self.simulations):
            _, visits, completed = tree.searched(tree.origin)
            eligible = legal & (visits == schedule[:, simulation, None])
            worth = preference + self._sigma(visits, completed)
            tree.simulate(simulation, np.where(eligible, worth, 2 * IMPOSSIBLE).argmax(1))
        _, visits, completed = tree.searched(tree.origin)
        sigma = self._sigma(visits, completed)
        most_visited = legal & (visits == visits.max(1, keepdims=True))
        action = np.where(most_visited, preference + sigma, 2 * IMPOSSIBLE).argmax(1)
        policy = softmax(logits + sigma)
        return Improved(action, policy, (policy * completed).sum(1))

    def _sigma(self, visits: Array, completed: Array) -> Array:
        weight: Array = (VISIT_OFFSET + visits.max(1, keepdims=True)) * self.score_scale
        return weight * completed


class _Tree(Generic[S]):
    """The trees of one batch: node 0 is the root, simulation ``i`` adds node ``i + 1``.

    Node fields have the shape [batch, nodes, ...]. An edge is the flat index of a node's action, a node the
    flat index of batch and node.
    """

    def __init__(self, search: GumbelSearch[S], root: S) -> None:
        game = search.game
        self.search = search
        self.game = game
        found = search.evaluate(root)
        batch, actions = found.logits.shape
        nodes = search.simulations + 1
        self.origin = np.arange(batch) * nodes
        self.states = root.take(np.arange(batch).repeat(nodes))
        self.logits = np.zeros((batch, nodes, actions), np.float32)
        self.scores = np.zeros((batch, nodes, game.players), np.float32)
        self.mover = np.zeros((batch, nodes), np.int64)
        self.own = np.zeros((batch, nodes), np.float32)
        self.done = np.zeros((batch, nodes), np.bool_)
        self.visits = np.zeros((batch, nodes, actions), np.float32)
        self.totals = np.zeros((batch, nodes, actions), np.float32)
        self.children = np.full(batch * nodes * actions, -1)
        # The next action inside the tree changes only where a simulation passed, so it is kept.
        self.chosen = np.zeros(batch * nodes, np.int64)
        self._add(self.origin, found, root)

    def searched(self, nodes: Array) -> tuple[Array, Array, Array]:
        """Logits, visits and the mover's scores [nodes, actions], unvisited actions filled with the mixed value."""
        # In the order of Fortran numpy sums over few actions for all nodes at once, several times as fast.
        logits, visits, totals = (
            np.asfortranarray(field.reshape(-1, self.game.actions).take(nodes, 0))
            for field in (self.logits, self.visits, self.totals)
        )
        return logits, visits, _completed(logits, self.own.take(nodes), visits, totals)

    def simulate(self, simulation: int, action: Array) -> None:
        """Walk from the root through ``action`` to a new or finished node and carry its scores back."""
        actions = self.game.actions
        done = self.done.reshape(-1)
        walking = np.arange(len(action))
        edge = self.origin * actions + action
        last = edge.copy()
        edges, walkers = [edge], [walking]
        while True:
            node = self.children[edge]
            further = np.flatnonzero((node >= 0) & ~done[node])
            if not len(further):
                break
            node, walking = node[further], walking[further]
            edge = node * actions + self.chosen[node]
            last[walking] = edge
            edges.append(edge)
            walkers.append(walking)
        leaf = self._expand(simulation, last)
        # Within a walk every edge is another one, so plain indexed addition counts each once.
        passed, walker = np.concatenate(edges), np.concatenate(walkers)
        parents = passed // actions
        scores = self.scores.reshape(-1, self.game.players)
        self.visits.reshape(-1)[passed] += 1
        self.totals.reshape(-1)[passed] += scores[leaf[walker], self.mover.reshape(-1)[parents]]
        # The root's next action is the halving's to choose.
        self._choose(parents[len(action) :])

    def _expand(self, simulation: int, edge: Array) -> Array:
        """Return each game's leaf: the finished child already known, or the node added now."""
        leaf = self.children[edge]
        fresh = np.flatnonzero(leaf < 0)
        if len(fresh):
            edge = edge[fresh]
            new = self.origin[fresh] + simulation + 1
            state = self.game.step(self.states.take(edge // self.game.actions), edge % self.game.actions)
            found = self.search.evaluate(state)
            self.states.put(new, state)
            self._add(new, found, state)
            self.done.reshape(-1)[new] = self.game.done(state)
            self.children[edge] = leaf[fresh] = new
        return leaf

    def _add(self, nodes: Array, found: Evaluation, state: S) -> None:
        """Keep what is believed about new nodes. Without visits the improved policy is the network's."""
        mover = self.game.mover(state)
        self.logits.reshape(-1, self.game.actions)[nodes] = found.logits
        self.scores.reshape(-1, self.game.players)[nodes] = found.scores
        self.mover.reshape(-1)[nodes] = mover
        self.own.reshape(-1)[nodes] = found.scores[np.arange(len(mover)), mover]
        self.chosen[nodes] = found.logits.argmax(1)

    def _choose(self, nodes: Array) -> None:
        """Pick the next action below these nodes: the one furthest behind the improved policy."""
        logits, visits, completed = self.searched(nodes)
        improved = softmax(logits + self.search._sigma(visits, completed))
        behind = improved - visits / (1 + visits.sum(1, keepdims=True))
        self.chosen[nodes] = np.where(logits < IMPOSSIBLE / 2, IMPOSSIBLE, behind).argmax(1)


def _completed(logits: Array, own: Array, visits: Array, totals: Array) -> Array:
    """Searched scores where there are visits, elsewhere the paper's mixed value (appendix D, equation 33)."""
    visited = visits > 0
    searched = totals / np.maximum(visits, 1)
    weight = softmax(logits) * visited
    mean = (weight * searched).sum(1, keepdims=True) / np.maximum(weight.sum(1, keepdims=True), 1e-12)
    count = visits.sum(1, keepdims=True)
    return np.where(visited, searched, (own[:, None] + count * mean) / (1 + count))
