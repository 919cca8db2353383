"""Turns a request to tune the options of a player into the command that starts the search."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import UNSET
from msgspec.structs import asdict, replace

from executors.engines import player_options, version_players
from executors.jobs.templates import FIRST_OPENING, OPENING_SEED
from ringrift_cluster.controllers.evaluation.openings import count_openings_of_job
from ringrift_cluster.controllers.evaluation.pairings import (
    PRIORITY_REDUCTION,
    Pairing,
    build_next_evaluation_items,
    games_per_group,
)
from ringrift_cluster.extensions.searches.generations import SCORE
from ringrift_cluster.operations.evaluation import player_inputs
from ringrift_cluster.operations.evaluation.conditions import require_program_to_receive_parameter
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.work.new_items import validate_item_against_template
from ringrift_cluster.projects.engine_configs import choose_default_base
from ringrift_cluster.protocol.base import param_to_string
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.searches import SearchStart
from statemachine.commands.searches import MAX_OPTION_DIMENSIONS, StartOptionSearch, StartSearch
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Dimension

#: Takes the place of the hash of the options in a candidate's name. It keeps the name distinct from that of the base
#: even if both have the same options, and a match between equal names has no result.
CANDIDATE = "candidate"
#: The longest text that the optimizer writes for a real number.
LONGEST_REAL_NUMBER = "-1.2345678901234567e-100"


def find_base_of_request(state: State, body: SearchStart) -> str:
    """Return the player whose options a request tunes, or an empty string if it is another kind of search."""
    if body.base is not UNSET:
        if not body.base.strip() or not body.key or body.evaluation is not None:
            raise Problem(Code.INVALID, "`base` must name a player, and needs a `config` instead of an `evaluation`")
        return body.base
    config = state.config(body.key)
    if config is None or not body.space:
        return ""
    return choose_default_base(config, state.template(config.gate.stage.template))


def build_option_search(
    state: State, body: SearchStart, search: StartSearch, base_name: str, confirmations: int
) -> StartOptionSearch:
    """Return the command in which the dimensions of `search` are options of a base. Raises Problem."""
    roster = PlayerNameResolver(state, body.key)
    config = roster.require_config()
    _require_template_with_options(state, config, search.space)
    base = _resolve_base(roster, base_name)
    base_options = roster.options.get(base, {})
    _require_options_to_fit(search.space, base_options)
    match = _build_match(state, body, config, base, base_options)
    fields: dict[str, Any] = asdict(search) | {
        "space": tuple(replace(dimension, name=f"p{number}") for number, dimension in enumerate(search.space)),
        "evaluation": match,
        "measure": body.measure or SCORE,
        "maximize": body.maximize or body.measure in ("", SCORE),
    }
    return StartOptionSearch(
        **fields,
        names=tuple(dimension.name for dimension in search.space),
        confirmations=confirmations,
        base=player_options.strip_player_options(base),
        base_options=base_options,
        openings_per_match=count_openings_of_job(match.params, games_per_group(config)),
    )


def _require_template_with_options(state: State, config: GameConfig, space: Sequence[Dimension]) -> None:
    if not 0 < len(space) <= MAX_OPTION_DIMENSIONS:
        raise Problem(
            Code.INVALID,
            f"cannot tune {len(space)} options; list 1 to {MAX_OPTION_DIMENSIONS} options in `space`",
        )
    if not player_inputs.template_uses_placeholders(state, config, player_inputs.OPTIONS):
        raise Problem(
            Code.INVALID,
            f"the evaluation program would never receive the option {space[0].name!r}, because the template "
            f"{config.gate.stage.template!r} does not use {{options_a}} and {{options_b}}; add both to its command",
        )


def _resolve_base(roster: PlayerNameResolver, name: str) -> str:
    players = roster.resolve_player_names([name])
    if len(players) != 1:
        raise Problem(Code.INVALID, f"the base {name[:200]!r} names {len(players)} players; name exactly one")
    if version_players.extract_version_digest_prefix(players[0]):
        raise Problem(
            Code.INVALID, f"invalid base {name[:200]!r}: `[play]` never receives options; omit @version from the name"
        )
    return players[0]


def _require_options_to_fit(space: Sequence[Dimension], base_options: Mapping[str, str]) -> None:
    """Raise Problem unless every candidate can be written as a player, as its job and its A/B test require."""
    longest_options = dict(base_options)
    for dimension in space:
        for choice in dimension.choices:
            if "," in choice or choice != choice.strip() or not choice.isprintable():
                raise Problem(
                    Code.INVALID,
                    f"invalid choice {choice!r} for the option {dimension.name!r}; remove commas, control characters "
                    "and surrounding spaces",
                )
        numbers = (dimension.low, dimension.high) if dimension.integer else (LONGEST_REAL_NUMBER,)
        longest_options[dimension.name] = max(dimension.choices or numbers, key=len)
    length = len(player_options.encode_options_as_json(longest_options))
    if len(longest_options) > player_options.MAX_OPTIONS or length > player_options.MAX_JSON_CHARS:
        raise Problem(
            Code.INVALID,
            f"a candidate would have {len(longest_options)} options with up to {length} characters of JSON, but the "
            f"limit is {player_options.MAX_OPTIONS} options and {player_options.MAX_JSON_CHARS} characters; tune fewer "
            "options, or mark those with whole numbers as integer",
        )


def _build_match(
    state: State, body: SearchStart, config: GameConfig, base: str, base_options: Mapping[str, str]
) -> AddWork:
    """Build the match of a candidate against the base, without the candidate's options and openings."""
    stage = config.gate.stage
    params = {name: param_to_string(value) for name, value in (body.params or {}).items()}
    for name in params:
        require_program_to_receive_parameter(state, stage.template, name)
    if body.games_per_eval and "games" in stage.params:
        raise Problem(
            Code.INVALID,
            f"cannot play {body.games_per_eval} games per candidate, because the evaluation stage fixes "
            f"games={stage.params['games']}; omit the number of games",
        )
    params["options_b"] = player_options.encode_options_as_json(base_options)
    candidate = f"{player_options.strip_player_options(base)}{player_options.SEPARATOR}{CANDIDATE}"
    games = body.games_per_eval or config.gate.groups_per_job * games_per_group(config)
    priority = max(stage.priority - PRIORITY_REDUCTION, 0) if body.priority is UNSET else body.priority
    pairing = Pairing(
        body.key, candidate, base, games, priority=priority, groups=games, params=params, is_single_job=True
    )
    (match,) = build_next_evaluation_items(state, pairing, [CANDIDATE])
    # Each evaluation gets its own seed and openings.
    shared_params = {
        name: value for name, value in match.params.items() if name not in ("seed", FIRST_OPENING, OPENING_SEED)
    }
    match = replace(match, params=shared_params)
    if error := validate_item_against_template(state, match):
        raise Problem(Code.INVALID, error)
    return match
