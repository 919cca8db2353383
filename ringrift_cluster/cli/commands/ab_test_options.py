"""The options of `tests start` for a new A/B test, and the request that starts the test."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Annotated

from msgspec import UNSET, UnsetType

from executors.text import numbers
from ringrift_cluster.cli.commands.conditions import ConditionParams, Referee, parse_condition_params
from ringrift_cluster.cli.commands.projects.git_players import upload_git_players
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.option_rules import list_given_parameters
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.protocol.abtests import DEFAULT_ELO, AbTest, NewAbTest
from ringrift_cluster.protocol.sprt import SprtBounds

PLAYER_FORMS = (
    "champion, random, a generation such as g12, a SHA-256 prefix, or a code version: git:REF or current."
    " Append search settings as in g12@gumbel-mcts:64, a code version as in g12@git:REF, and options as in"
    " current,Hash=64."
)

MatchPriority = Annotated[
    int | None,
    Option(help="Games with a higher priority run first. Default: 5 below that of gating tests.", min=0, max=1000),
]


@dataclass(frozen=True)
class AbTestOptions(AbstractContextManager["AbTestOptions"]):
    games: Annotated[
        int | None,
        Option(help="Maximum number of games. Default for an A/B test: 1000, or 1000000 with --sprt.", min=2),
    ] = None
    fixed: Annotated[
        bool, Option("--fixed", help="Play all games, even if the result is clear earlier.", excludes="--elo")
    ] = False
    elo: Annotated[
        int | None,
        Option(
            help=f"Smallest Elo difference that the two-sided test detects. Default: {DEFAULT_ELO}.", min=1, max=4_000
        ),
    ] = None
    sprt: Annotated[
        str | None,
        Option(
            help="Run a one-sided SPRT of the first player's Elo advantage: ELO0,ELO1, such as 0,2 or -1.75,0.25. "
            "Append ,ALPHA,BETA to set the two error rates separately.",
            excludes="--fixed --elo",
        ),
    ] = None
    normalized: Annotated[
        bool, Option("--normalized", help="Read --sprt as normalized Elo instead of logistic Elo.", requires="--sprt")
    ] = False
    confidence: Annotated[
        float, Option(help="Required confidence level. The error rates are 1 minus this value.", min=0.501, max=0.999)
    ] = 0.95
    test_id: Annotated[str | None, Option("--id", help="Test ID. Reusing an ID does not start a second test.")] = None
    description: Annotated[str, Option(help="Purpose of the test.")] = ""
    param: ConditionParams = None
    referee: Referee = ""
    priority: MatchPriority = None

    def __exit__(self, *error: object) -> None:
        """Do nothing. A command enters each group of options as a context manager."""


def submit_ab_test(call: CliContext, config: str, player_a: str, player_b: str, options: AbTestOptions) -> AbTest:
    """Upload the code versions that the players need, and start an A/B test."""
    params = parse_condition_params(options.param)
    bounds = _parse_sprt_option(options.sprt, round(1 - options.confidence, 3), normalized=options.normalized)
    players = upload_git_players(call, config, (player_a, player_b))
    description = options.description
    if not description and players != [player_a, player_b]:
        description = f"{player_a} against {player_b}"[:4096]  # The cluster knows only the commits, not the branches.
    request = NewAbTest(
        test_id=options.test_id,
        config=config,
        model_a=players[0],
        model_b=players[1],
        target_games=options.games or UNSET,
        fixed=options.fixed,
        elo=options.elo or DEFAULT_ELO,
        sprt=bounds,
        confidence_threshold=options.confidence,
        description=description,
        params=params,
        referee=options.referee or UNSET,
        priority=options.priority,
    )
    return call.client.abtest_start(request)


def _parse_sprt_option(text: str | None, error_rate: float, *, normalized: bool) -> SprtBounds | UnsetType:
    """Parse the value of `--sprt`, or exit with a usage error. Brackets, as in `[0, 2]`, are ignored."""
    if text is None:
        return UNSET
    expected = "expected ELO0,ELO1 with ELO0 < ELO1, such as 0,2 or -1.75,0.25, optionally followed by ,ALPHA,BETA"
    try:
        values = [numbers.parse_finite_number(part.strip()) for part in text.strip(" []{}<>()").split(",")]
    except ValueError:
        values = []
    if len(values) not in (2, 4) or values[0] >= values[1]:
        raise fail(f"invalid --sprt {text!r}: {expected}.", EXIT_USAGE)
    if values[2:] and "--confidence" in list_given_parameters():
        raise fail(f"--confidence cannot be combined with the error rates in --sprt {text}; remove it.", EXIT_USAGE)
    alpha, beta = values[2:] or (error_rate, error_rate)
    return SprtBounds(values[0], values[1], normalized, alpha, beta)
