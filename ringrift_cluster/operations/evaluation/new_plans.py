"""Builds the commands that start a tournament or an A/B test."""

from __future__ import annotations

import math
from collections import Counter

from msgspec.structs import asdict, replace

from executors.engines.player_options import rejoin_players_with_options
from executors.engines.version_players import extract_build_digest_prefix
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.operations.evaluation.conditions import build_condition_overrides
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.lookups import split_commas
from ringrift_cluster.operations.planning import Sender
from ringrift_cluster.protocol.abtests import (
    DEFAULT_ELO,
    NewAbTest,
)
from ringrift_cluster.protocol.match_plans import NewPlan
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tournaments import NewTournament
from statemachine.commands.plans import OneSidedSprt, StartPlan, StartPlan2, StartPlan3
from statemachine.errors import Code
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS, Format

MAX_PLAYERS = 256
#: The default game limits. A one-sided test with narrow bounds often needs more than 100,000 games.
DEFAULT_GAMES, DEFAULT_ONE_SIDED_GAMES = 1_000, 1_000_000

#: The largest valid number of games of a match plan.
MAX_GAMES = 10**6


def build_tournament_command(state: State, request: NewTournament, sender: Sender) -> StartPlan:
    plan_format = _parse_tournament_format(request.format)
    player_list = request.players if isinstance(request.players, str) else ",".join(request.players)
    names = tuple(rejoin_players_with_options(split_commas(player_list)))
    plan_id = sender.choose_resource_id(request.tournament_id, "plan")
    draft = StartPlan(plan_id, request.key, plan_format, names, request.games, rounds=request.rounds)
    return _complete_command(state, request, draft)


def build_abtest_command(state: State, request: NewAbTest, sender: Sender) -> StartPlan:
    if request.fixed and request.elo != DEFAULT_ELO:
        raise Problem(
            Code.INVALID, "`fixed` cannot be combined with `elo`, which ends a test early; remove one of them"
        )
    sprt = _build_one_sided_sprt(request)
    draft = StartPlan(
        plan=sender.choose_resource_id(request.test_id, "plan"),
        config=request.key,
        format=Format.FIXED if request.fixed else Format.SEQUENTIAL,
        players=(request.model_a, request.model_b),
        games=request.target_games or (DEFAULT_ONE_SIDED_GAMES if sprt else DEFAULT_GAMES),
        elo=request.elo,
        error_milli=round(1_000 * (1 - request.confidence_threshold)),
    )
    # A test plays whole groups of games, so it would otherwise end after more games than its stated length.
    group_size = games_per_group(PlayerNameResolver(state, request.key).require_config())
    group_count = min(math.ceil(draft.games / group_size), MAX_GAMES // group_size)
    return _complete_command(state, request, replace(draft, games=group_count * group_size), sprt)


def _complete_command(state: State, request: NewPlan, draft: StartPlan, sprt: OneSidedSprt | None = None) -> StartPlan:
    """Resolve the player names of `draft`, and return the oldest version of the command that can hold the request."""
    roster = PlayerNameResolver(state, request.key)
    players = _resolve_distinct_players(roster, draft.players)
    spec = replace(draft, players=players, priority=request.priority, note=request.description)
    if request.params or request.referee:
        overrides = build_condition_overrides(state, roster.require_config(), players, request)
        return StartPlan3(**asdict(spec), sprt=sprt, options=roster.options, overrides=overrides)
    if sprt or roster.options:
        return StartPlan2(**asdict(spec), sprt=sprt, options=roster.options)
    return spec


def _resolve_distinct_players(roster: PlayerNameResolver, names: tuple[str, ...]) -> tuple[str, ...]:
    # A list that is too long is refused unresolved, because this runs on the state machine's thread.
    players = names if len(names) > MAX_PLAYERS else tuple(roster.resolve_player_names(names))
    if not 2 <= len(players) <= MAX_PLAYERS:
        raise Problem(Code.INVALID, f"expected 2 to {MAX_PLAYERS} players, got {len(players)}")
    if duplicates := [player for player, count in Counter(players).items() if count > 1]:
        name = roster.build_display_names(duplicates)[duplicates[0]]
        text = "to enter a model twice, give it different search settings, such as g12@gumbel-mcts:64"
        if extract_build_digest_prefix(duplicates[0]):
            text = "both players have the same files and options; commit your changes, or give one an option"
        raise Problem(Code.INVALID, f"duplicate player {name!r}; {text}")
    return players


def _parse_tournament_format(text: str) -> Format:
    """Parse a tournament format, accepting variants such as `Round_Robin` or `single`. Raises Problem if invalid."""
    letters = "".join(char for char in text.lower() if char.isalpha())
    formats = [candidate for candidate in Format if candidate not in AB_TEST_FORMATS]
    matches = [candidate for candidate in formats if candidate.replace("-", "").startswith(letters)]
    if len(matches) != 1:
        raise Problem(Code.INVALID, f"unknown tournament format {text!r}; expected one of {', '.join(formats)}")
    return matches[0]


def _build_one_sided_sprt(body: NewAbTest) -> OneSidedSprt | None:
    """Convert the requested hypotheses to thousandths. Raises Problem if the request contradicts them."""
    bounds = body.sprt
    if not bounds:
        return None
    if body.fixed or body.elo != DEFAULT_ELO:
        conflict = "fixed" if body.fixed else "elo"
        raise Problem(Code.INVALID, f"`sprt` cannot be combined with `{conflict}`; remove one of them")

    def convert_to_thousandths(name: str) -> int:
        value: float = getattr(bounds, name)
        if not math.isclose(1000 * value, round(1000 * value)):
            raise Problem(Code.INVALID, f"invalid SPRT {name} {value!r}; expected at most three decimal places")
        return round(1000 * value)

    elo0, elo1, alpha, beta = map(convert_to_thousandths, ("elo0", "elo1", "alpha", "beta"))
    return OneSidedSprt(elo0, elo1, bounds.normalized, alpha, beta)
