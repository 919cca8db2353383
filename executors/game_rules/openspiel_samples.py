"""Plays random games of an OpenSpiel game, to measure it and to compare its behavior with its declarations."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

SAMPLE_GAMES = 20
#: The number of plies of each game in which the order of the tensor's axes is examined.
AXIS_ORDER_PLIES = 4


class BrokenGameError(Exception):
    """A game contradicts its declarations. The message gives the reason, without a final period."""


@dataclass(slots=True)
class SampleGames:
    """The measurements of a game in random play."""

    lengths: list[int] = field(default_factory=list)
    #: The returns of the games that ended within the limit.
    returns: list[Sequence[float]] = field(default_factory=list)
    #: The number of legal actions at each move of a player.
    choices: list[int] = field(default_factory=list)
    #: Whether each examined action changed the cell of its own number, for a tensor with the planes first or last.
    fits_planes_first: bool = True
    fits_planes_last: bool = True


def play_sample_games(game: Any, max_plies: int) -> SampleGames:
    """Play the same random games at every call. Raises BrokenGameError, and any error of the game itself."""
    generator, samples = random.Random(0), SampleGames()
    for _ in range(SAMPLE_GAMES):
        state = game.new_initial_state()
        while state.move_number() < max_plies and not state.is_terminal():
            if state.is_chance_node():
                state.apply_action(_sample_checked_outcome(game, state, generator))
                continue
            actions = _list_checked_actions(state)
            state.observation_tensor(state.current_player())  # Some parameters make only this call fail.
            samples.choices.append(len(actions))
            action = generator.choice(actions)
            if state.move_number() < AXIS_ORDER_PLIES:
                _examine_axis_order(game, state, action, samples)
            state.apply_action(action)
        samples.lengths.append(state.move_number())
        if state.is_terminal():
            samples.returns.append(state.returns())
    return samples


def list_sample_warnings(game: Any, samples: SampleGames, max_plies: int) -> list[str]:
    """Return the reasons to expect that a game will be learned badly."""
    warnings = []
    if not samples.returns:
        warnings.append(
            f"none of {SAMPLE_GAMES} random games ended within {max_plies:,} moves, after which a game counts as a "
            "draw, so training may have no results to learn from"
        )
    elif all(min(returns) == max(returns) for returns in samples.returns):
        warnings.append(f"none of {SAMPLE_GAMES} random games had a winner; check the parameters of the game")
    if samples.fits_planes_last and not samples.fits_planes_first:
        warnings.append(
            f"the observation tensor {game.observation_tensor_shape()} appears to be [rows, columns, planes], but the "
            "network reads it as [planes, rows, columns]; put the planes first"
        )
    return warnings


def check_opening(game: Any, actions: Sequence[str]) -> None:
    """Raise BrokenGameError unless the numbers in `actions` are legal from the start. OpenSpiel does not check them."""
    state = game.new_initial_state()
    for number, action in enumerate(actions, start=1):
        legal_actions = {str(legal_action): legal_action for legal_action in state.legal_actions()}
        if action not in legal_actions:
            raise BrokenGameError(f"action {number} of its history is {action!r}, which is not a legal action number")
        state.apply_action(legal_actions[action])


def _sample_checked_outcome(game: Any, state: Any, generator: random.Random) -> int:
    if game.get_type().chance_mode.name == "DETERMINISTIC" and state.move_number():
        raise BrokenGameError(f"it has a chance event {_name_moment(state)}, although it declares that it has none")
    state.observation_tensor(0)  # The network also evaluates chance nodes.
    if not (pairs := state.chance_outcomes()):
        raise BrokenGameError(f"it has a chance event without outcomes {_name_moment(state)}; check its parameters")
    outcome: int = generator.choices(pairs, [probability for _, probability in pairs])[0][0]
    return outcome


def _list_checked_actions(state: Any) -> list[int]:
    actions: list[int] = state.legal_actions()
    if not actions:
        raise BrokenGameError(f"it has no legal action {_name_moment(state)}, but is not over; check its parameters")
    return actions


def _name_moment(state: Any) -> str:
    return f"after {state.move_number()} random moves"


def _examine_axis_order(game: Any, state: Any, action: int, samples: SampleGames) -> None:
    """Record which order of the axes fits a game in which each action, except for passes, places a piece on a cell."""
    shape = game.observation_tensor_shape()
    if len(shape) != 3 or not 0 <= game.num_distinct_actions() - shape[0] * shape[1] <= 2:
        samples.fits_planes_last = False
    if not samples.fits_planes_last or action >= shape[0] * shape[1]:
        return
    player = state.current_player()
    value_pairs = zip(state.observation_tensor(player), state.child(action).observation_tensor(player), strict=True)
    changes = [index for index, (before, after) in enumerate(value_pairs) if before != after]
    samples.fits_planes_first &= any(index % (shape[1] * shape[2]) == action for index in changes)
    samples.fits_planes_last &= any(index // shape[2] == action for index in changes)
