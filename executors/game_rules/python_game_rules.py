"""Plays random games of a user's game, and reports the mistakes that would make training fail or learn nonsense."""

from __future__ import annotations

import hashlib
import math
import random
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from executors.game_rules.openspiel_rules import has_chance, limit_plies
from executors.game_rules.python_game_chance import ChanceOutcomesError, read_chance_outcomes
from executors.game_rules.python_games import GameModuleError

#: The check ends after this many games, or after the game in which it reaches this many moves or chance outcomes.
MAX_GAMES, MAX_TOTAL_MOVES, MAX_TOTAL_OUTCOMES = 100, 3_000, 2_000_000
FINGERPRINT_GAMES = 5
MAX_CONSECUTIVE_CHANCE_EVENTS = 500
#: Game files store observations as float16.
MAX_OBSERVATION_VALUE = 65_504
RETURNS_TOLERANCE = 1e-6
LISTED_ACTIONS = 20
_CHANCE_PLAYER = -1

#: The methods of `pyspiel.State` that self-play or a match calls.
_CALLED_METHODS = frozenset(
    {
        *("action_to_string", "apply_action", "chance_outcomes", "child", "clone", "current_player", "history"),
        *("full_history", "is_chance_node", "is_terminal", "legal_actions", "move_number"),
        *("observation_tensor", "returns"),
    }
)

_SHARED_STATE_ADVICE = (
    "keep everything that a move changes in attributes of the state that `__init__` creates, not in a class "
    "attribute, a global variable, a default argument or the game object"
)
_RANDOMNESS_ADVICE = (
    "the rules must not depend on random numbers, the time, or the order of a set of strings; for dice, let "
    "`current_player` return `pyspiel.PlayerId.CHANCE` and list the results in `chance_outcomes`"
)
_OBSERVER_NOTE = "the network also evaluates chance nodes, so `set_from` must work before the outcome is known"


class _Position(NamedTuple):
    """Everything that training can see of a state other than a chance node. The fingerprint hashes its `repr`."""

    player: int
    actions: tuple[int, ...]
    observation: bytes
    returns: tuple[float, ...]


class _ChanceNode(NamedTuple):
    """Everything that training can see of a chance node. Its `actions` are the outcomes that can occur."""

    player: int
    actions: tuple[int, ...]
    observation: bytes
    probabilities: bytes


_Node = _Position | _ChanceNode


def check_game_rules(game: Any, games: int = MAX_GAMES) -> None:
    """Check a `pyspiel.Game` with random games. Raises GameModuleError, and any exception of the game's own code."""
    generator, checker = random.Random(0), _RuleChecker(game)
    observations: set[bytes] = set()
    total_moves, has_finished_game = 0, False
    for _ in range(games):
        actions, positions = checker.play_random_game(generator)
        checker.check_replay(actions, positions)
        checker.check_clones(actions, positions)
        observations.update(position.observation for position in positions if isinstance(position, _Position))
        has_finished_game |= not positions[-1].actions
        total_moves += len(actions)
        if total_moves >= MAX_TOTAL_MOVES or checker.checked_outcomes >= MAX_TOTAL_OUTCOMES:
            break
    if not has_finished_game:
        raise GameModuleError(
            f"no random game ended within {limit_plies(game):,} moves, so training would have no results to learn "
            "from; check `is_terminal`, or add a rule that ends the game"
        )
    if has_chance(game) and not checker.checked_outcomes:
        raise GameModuleError(
            "the GameType's `chance_mode` declares chance, but no random game had a chance event; `current_player` "
            "must return `pyspiel.PlayerId.CHANCE` before each roll, or declare DETERMINISTIC"
        )
    if total_moves and len(observations) == 1:
        raise GameModuleError(
            "the observation is the same in every position; `set_from` must write the position into `tensor`"
        )


def reject_hidden_methods(state: Any) -> None:
    """Raise GameModuleError if an attribute of a state has the name of a method that the built-in programs call."""
    attributes = getattr(state, "__dict__", {})
    for name in sorted(_CALLED_METHODS & attributes.keys()):
        if not callable(attributes[name]):
            raise GameModuleError(f"the state's attribute `{name}` hides the method `{name}()` of OpenSpiel; rename it")


def compute_rules_fingerprint(game: Any) -> str:
    """Return a hash of a few random games, which is the same in every process if the rules are deterministic."""
    generator, checker = random.Random(0), _RuleChecker(game)
    games = [checker.play_random_game(generator) for _ in range(FINGERPRINT_GAMES)]
    return hashlib.sha256(repr(games).encode()).hexdigest()


class _RuleChecker:
    """Each method raises GameModuleError at the first mistake."""

    def __init__(self, game: Any) -> None:
        self._game = game
        self._observer = self._create_observer()
        self._observation_size = self._observer.tensor.size
        self.checked_outcomes = 0

    def play_random_game(self, generator: random.Random) -> tuple[list[int], list[_Node]]:
        """Play without cloning a state. Return the actions, and the positions from the first to the last."""
        untouched, state = self._game.new_initial_state(), self._game.new_initial_state()
        actions: list[int] = []
        positions = [self._read_position(state)]
        untouched_position = self._read_position(untouched)
        player_moves, consecutive_events, max_plies = 0, 0, limit_plies(self._game)
        while positions[-1].actions and len(actions) < max_plies:
            is_chance = isinstance(positions[-1], _ChanceNode)
            player_moves += not is_chance
            consecutive_events = consecutive_events + 1 if is_chance else 0
            self._check_length(actions, player_moves, consecutive_events)
            if difference := _name_difference(positions[-1], self._read_position(state)):
                raise GameModuleError(
                    f"two calls give different {difference} {_describe_history(actions)}; only `_apply_action` may "
                    f"change the state, and {_RANDOMNESS_ADVICE}"
                )
            actions.append(_choose_action(positions[-1], generator))
            state.action_to_string(actions[-1])
            state.apply_action(actions[-1])
            reject_hidden_methods(state)
            positions.append(self._read_position(state))
            str(state)
            if difference := _name_difference(untouched_position, self._read_position(untouched)):
                self._check_observer_is_cleared(untouched, untouched_position)
                raise GameModuleError(
                    f"a move in one game changed the {difference} of another game; {_SHARED_STATE_ADVICE}"
                )
        return actions, positions

    def check_replay(self, actions: Sequence[int], positions: Sequence[_Node]) -> None:
        """Check that the same actions lead to the same positions."""
        state = self._game.new_initial_state()
        for ply, expected in enumerate(positions):
            if difference := _name_difference(expected, self._read_position(state)):
                raise GameModuleError(
                    f"two games have different {difference} {_describe_history(actions[:ply])}; {_RANDOMNESS_ADVICE}"
                )
            if ply < len(actions):
                state.apply_action(actions[ply])

    def check_clones(self, actions: Sequence[int], positions: Sequence[_Node]) -> None:
        """Check that a search, which tries several actions on clones of a state, sees the same positions."""
        state = self._game.new_initial_state()
        for ply, action in enumerate(actions):
            child = state.child(action)
            state.child(positions[ply].actions[0])
            if difference := _name_difference(positions[ply], self._read_position(state)):
                raise GameModuleError(
                    f"a move on a clone changed the {difference} of the original state "
                    f"{_describe_history(actions[:ply])}; {_SHARED_STATE_ADVICE}"
                )
            if difference := _name_difference(positions[ply + 1], self._read_position(child)):
                raise GameModuleError(
                    f"a clone has other {difference} than the original state {_describe_history(actions[: ply + 1])}; "
                    "OpenSpiel deep-copies each attribute separately, so two attributes must not refer to the same "
                    f"list or array; also {_SHARED_STATE_ADVICE}"
                )
            state = child

    def _check_length(self, actions: Sequence[int], player_moves: int, consecutive_events: int) -> None:
        """Check the counts of a game, which include the move or event that follows `actions`."""
        if player_moves > self._game.max_game_length():
            raise GameModuleError(
                f"a random game is not over after max_game_length={self._game.max_game_length()} moves; "
                "check `is_terminal`, or raise `max_game_length` in the GameInfo"
            )
        if consecutive_events > MAX_CONSECUTIVE_CHANCE_EVENTS:
            raise GameModuleError(
                f"more than {MAX_CONSECUTIVE_CHANCE_EVENTS} chance events follow each other "
                f"{_describe_history(actions[:-MAX_CONSECUTIVE_CHANCE_EVENTS])}; `_apply_action` must end the event, "
                "so that `current_player` returns a player again"
            )

    def _create_observer(self) -> Any:
        from open_spiel.python.observation import make_observation

        if type(self._game).__module__ != "pyspiel" and not hasattr(self._game, "make_py_observer"):
            raise GameModuleError("the game class has no method `make_py_observer`, which provides the network's input")
        observer = make_observation(self._game)
        has_tensor = isinstance(getattr(observer, "tensor", None), np.ndarray) and observer.tensor.size
        if not has_tensor or not isinstance(getattr(observer, "dict", None), dict):
            raise GameModuleError(
                "`make_py_observer` must return an object with a NumPy array `tensor`, which is not empty, and with a "
                "dictionary `dict` of views of that array"
            )
        return observer

    def _read_position(self, state: Any) -> _Node:
        if state.is_terminal():
            return _Position(-1, (), self._read_observation(state, 0), self._read_returns(state))
        player = int(state.current_player())
        if player == _CHANCE_PLAYER:
            return self._read_chance_node(state)
        if not 0 <= player < self._game.num_players():
            raise GameModuleError(
                f"`current_player` returned {player} {_describe_history(state.history())}; expected 0 to "
                f"{self._game.num_players() - 1}, or `pyspiel.PlayerId.CHANCE`, until the game is over"
            )
        return _Position(player, self._read_actions(state), self._read_observation(state, player), ())

    def _read_chance_node(self, state: Any) -> _ChanceNode:
        if not has_chance(self._game):
            raise GameModuleError(
                f"`current_player` returned CHANCE ({_CHANCE_PLAYER}) {_describe_history(state.history())}, "
                "but the GameType's `chance_mode` is DETERMINISTIC; declare EXPLICIT_STOCHASTIC"
            )
        try:
            outcomes, probabilities = read_chance_outcomes(state, self._game.max_chance_outcomes())
        except ChanceOutcomesError as error:
            raise GameModuleError(
                f"`chance_outcomes` returned {error} {_describe_history(state.history())}; {error.advice}"
            ) from None
        self.checked_outcomes += len(outcomes)
        try:
            observations = [self._read_observation(state, player) for player in range(self._game.num_players())]
        except Exception as error:  # The user's observer can raise anything.
            error.add_note(_OBSERVER_NOTE)
            raise
        return _ChanceNode(_CHANCE_PLAYER, outcomes, b"".join(observations), probabilities)

    def _read_actions(self, state: Any) -> tuple[int, ...]:
        actions, limit = state.legal_actions(), self._game.num_distinct_actions()
        if not actions:
            problem, advice = "no action", "end the game in `is_terminal`, or add an action that passes"
        elif min(actions) < 0 or max(actions) >= limit:
            problem = f"the action {min(actions) if min(actions) < 0 else max(actions)}"
            advice = f"expected 0 to {limit - 1}, because num_distinct_actions is {limit}"
        elif actions != sorted(set(actions)):
            problem, advice = _format_actions(actions), "expected each action once, in ascending order"
        else:
            return tuple(actions)
        raise GameModuleError(f"`_legal_actions` returned {problem} {_describe_history(state.history())}; {advice}")

    def _read_returns(self, state: Any) -> tuple[float, ...]:
        returns, players = state.returns(), self._game.num_players()
        total = 0.0 if self._game.get_type().utility.name == "ZERO_SUM" else self._game.utility_sum() or 0.0
        if len(returns) != players or not all(map(math.isfinite, returns)):
            expected = f"one finite number for each of the {players} players"
        elif abs(sum(returns) - total) > RETURNS_TOLERANCE * max(1.0, *map(abs, returns)):
            expected = f"a sum of {total:g}, because one player's gain must be the others' loss"
        else:
            return tuple(map(float, returns))
        raise GameModuleError(f"`returns` gave {returns} {_describe_history(state.history())}; expected {expected}")

    def _read_observation(self, state: Any, player: int) -> bytes:
        observer = self._observer
        observer.set_from(state, player)
        tensor = np.ravel(observer.tensor)
        views = [np.ravel(view) for view in observer.dict.values()]
        view_size = sum(view.size for view in views)
        if tensor.size != view_size:
            problem = f"has {tensor.size} values in `tensor`, but {view_size} in the arrays of `dict`"
            advice = "`dict` must hold reshaped views of the whole `tensor`"
        elif tensor.size != self._observation_size:
            problem, advice = f"has {tensor.size} values", f"expected {self._observation_size} in every position"
        elif not np.abs(tensor).max() <= MAX_OBSERVATION_VALUE:
            problem, advice = f"has the value {np.abs(tensor).max()}", "scale the values to about -1 to 1"
        elif not np.array_equal(tensor, np.concatenate(views)):
            problem = "has different values in `tensor` and `dict`"
            advice = "`dict` must hold views of `tensor`, and `set_from` must change the arrays in place"
        else:
            return tensor.tobytes()
        raise GameModuleError(f"the observer {problem} {_describe_history(state.history())}; {advice}")

    def _check_observer_is_cleared(self, state: Any, expected: _Node) -> None:
        self._observer = self._create_observer()
        if self._read_position(state) == expected:
            raise GameModuleError(
                "the observation keeps values of an earlier position; start `set_from` with `self.tensor.fill(0)`"
            )


def _choose_action(node: _Node, generator: random.Random) -> int:
    if isinstance(node, _ChanceNode):
        return generator.choices(node.actions, np.frombuffer(node.probabilities).tolist())[0]
    return generator.choice(node.actions)


def _name_difference(first: _Node, second: _Node) -> str:
    """Return the name of the first part in which two positions differ, or an empty string."""
    names = ("players to move", "legal actions", "observations", "returns")
    if isinstance(first, _ChanceNode):
        names = ("players to move", "chance outcomes", "observations", "probabilities")
    return next((name for name, one, other in zip(names, first, second, strict=True) if one != other), "")


def _describe_history(actions: Sequence[int]) -> str:
    return f"after the actions {_format_actions(actions)}" if actions else "in the initial position"


def _format_actions(actions: Sequence[int]) -> str:
    omitted = f" and {len(actions) - LISTED_ACTIONS:,} more" if len(actions) > LISTED_ACTIONS else ""
    return f"{list(actions[:LISTED_ACTIONS])}{omitted}"
