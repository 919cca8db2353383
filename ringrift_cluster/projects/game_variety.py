"""Judges from trial matches whether the games of a project's evaluation differ, which every verdict assumes.

The cluster sees only the totals of a match. A program that repeats one group of games reports totals that are multiples
of the number of groups, and this module calls such a result uniform. A uniform result proves nothing by itself, because
a healthy match also has one if a player wins every game, if all games are drawn, or if equal players split every pair.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from statemachine.tallies import total_games, wins_draws_losses
from statemachine.types import MatchResult

#: The groups of games in one trial match. A small book whose size divides this number gives the same result each time.
GROUPS_PER_MATCH = 12
#: Independent matches repeat a result that is not uniform with a probability below 0.4, so this many equal results
#: occur by chance in fewer than 1 of 1,000 healthy projects.
MAX_EQUAL_MATCHES = 8
#: After this many uniform results, further matches of the same players are unlikely to show anything else.
MAX_UNIFORM_MATCHES = 3


class Variety(Enum):
    VARIED = auto()
    #: The games of a match differ, but every match has the same games.
    SAME_IN_EVERY_JOB = auto()
    #: Each match repeats one group of games, which depends on the seed.
    SAME_WITHIN_JOB = auto()
    #: All matches of two players repeat one group of games.
    ALWAYS_SAME = auto()
    #: The matches of each pairing had one uniform result, which the strength of the players could also explain.
    UNDETERMINED = auto()
    #: Too few matches could be played.
    NOT_CHECKED = auto()


#: The findings for which a project is refused. ALWAYS_SAME is not among them, because in a small game such as Nim, one
#: untrained model can beat another from every opening.
PROVEN_REPETITIONS = frozenset({Variety.SAME_IN_EVERY_JOB, Variety.SAME_WITHIN_JOB})


class Finding(NamedTuple):
    variety: Variety
    #: The matches that support the finding.
    matches: tuple[MatchResult, ...] = ()


#: Plays two models against each other with a new seed. Returns None if the match has failed or would take too long.
MatchRunner = Callable[[Path, Path], MatchResult | None]


def check_game_variety(
    play_match: MatchRunner, group_games: int, trained: Path, initial: Path, other_initial_models: Iterable[Path]
) -> Finding:
    """Play matches until the results show whether games differ. A healthy project usually needs two matches.

    `other_initial_models` is read only as far as needed, so it can create its models on demand.
    """
    finding = _check_pairing(play_match, group_games, trained, initial)
    if finding.variety is not Variety.UNDETERMINED:
        return finding
    equal_players = _check_pairing(play_match, group_games, initial, initial)
    undetermined = Finding(Variety.UNDETERMINED, finding.matches)
    if equal_players.variety is Variety.NOT_CHECKED:
        return undetermined
    if equal_players.variety is not Variety.UNDETERMINED:
        return equal_players
    for model in other_initial_models:
        finding = _check_pairing(play_match, group_games, model, initial)
        if finding.variety is Variety.NOT_CHECKED:
            break
        if finding.variety is not Variety.UNDETERMINED:
            return finding
        # Training can explain why a model wins every game, but another seed for the initial weights rarely can.
        if _list_counts(finding.matches[0]) != _list_counts(equal_players.matches[0]):
            return Finding(Variety.ALWAYS_SAME, finding.matches)
    return undetermined


def _check_pairing(play_match: MatchRunner, group_games: int, a: Path, b: Path) -> Finding:
    matches: list[MatchResult] = []
    while len(matches) < MAX_EQUAL_MATCHES:
        match = play_match(a, b)
        # In a shorter match, chance repeats a result too often.
        if match is None or total_games(match.tally) < GROUPS_PER_MATCH * group_games:
            return Finding(Variety.NOT_CHECKED)
        matches.append(match)
        do_results_differ = len(set(map(_list_counts, matches))) > 1
        if not all(_is_result_uniform(result, group_games) for result in matches):
            if do_results_differ:
                return Finding(Variety.VARIED, tuple(matches))
        elif len(matches) == MAX_UNIFORM_MATCHES:
            return Finding(Variety.SAME_WITHIN_JOB if do_results_differ else Variety.UNDETERMINED, tuple(matches))
    return Finding(Variety.SAME_IN_EVERY_JOB, tuple(matches))


def _list_counts(match: MatchResult) -> tuple[int, ...]:
    return (*wins_draws_losses(match.tally), *match.histogram)


def _is_result_uniform(match: MatchResult, group_games: int) -> bool:
    groups = total_games(match.tally) // group_games
    return all(count % groups == 0 for count in _list_counts(match))


def describe_finding(finding: Finding) -> str:
    """Return the note or the error for the user, or an empty string if the games differ."""
    if finding.variety is Variety.VARIED:
        return ""
    remedy = "start each game from a different opening, chosen with {seed} or {first_opening}"
    if finding.variety is Variety.NOT_CHECKED:
        return (
            "the trial could not play enough evaluation games to check that they differ, as a gating test assumes; "
            f"make sure that you {remedy}"
        )
    scores = ["{}-{}-{}".format(*wins_draws_losses(match.tally)) for match in finding.matches]
    matches = f"{len(scores)} matches with different seeds"
    if finding.variety is Variety.UNDETERMINED:
        return (
            f"the trial cannot tell whether evaluation games differ: the trained model scored {scores[0]} "
            f"(won-drawn-lost) against the initial model in each of {matches}, and no other match varied either; "
            f"repeated games could promote a weaker model, so make sure that you {remedy}"
        )
    observations = {
        Variety.SAME_IN_EVERY_JOB: f"plays the same games in every job: {matches} all ended {scores[0]}",
        Variety.SAME_WITHIN_JOB: f"repeats one opening throughout a job: {matches} ended {', '.join(scores)}",
        Variety.ALWAYS_SAME: f"may repeat its games: between two untrained models, {matches} all ended {scores[0]}",
    }
    return (
        f"the evaluation {observations[finding.variety]} (won-drawn-lost); a gating test counts each repetition as new "
        f"evidence, and can promote a weaker model; {remedy}"
    )
