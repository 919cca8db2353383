"""Ratings: every champion plays the baselines, and champions of all times play each other where it tells most, those of
branches too.

No decision depends on these games, so they have the priority of selfplay.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    group_games,
    next_evaluations,
    participant,
    rating_priority,
    record,
    waiting_evaluations,
)
from ringrift_cluster.controllers.work_items import STRANDED, is_lost, models_read, next_name, stranded
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.work import CancelWork
from statemachine.evaluation.elo import IMPARTIAL_GAMES, impartial, most_telling, promoting_games
from statemachine.models.registry import model_of
from statemachine.schema.branches import Branch
from statemachine.schema.matches import pair_key
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import games_of

#: the latest champions that play each other
MAX_CHAMPIONS = 24


def rate_champions(state: State) -> list[Command]:
    """Queue games of each champion against the baselines, and of one pair of champions, up to the settings' numbers."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        champion = queries.champion(state, key)
        if not config.enabled or not champion:
            continue
        ours = waiting_evaluations(state, key) if models_read(state, key, is_lost) else ()
        lost = (row for row in ours if row.work.startswith(f"rating-{key}-") and stranded(state, row))
        commands += [CancelWork(work=row.work, reason=STRANDED) for row in lost]
        first = [] if is_lost(state, champion) else list(_against_baselines(state, key, config, champion))
        # The champions of a branch meet those of its parent, as that one's settings say.
        commands += first or ([] if key in state.branches else _among_champions(state, key, config))
    return commands


def _against_baselines(state: State, key: str, config: GameConfig, champion: str) -> Iterator[Command]:
    us = participant(champion, config)
    for baseline in config.gate.baselines:
        _, games = record(state, key, us, baseline)
        name = next_name(state, f"rating-{key}-{champion[:12]}-{baseline}-{games}")
        if name is None:
            continue
        lacks, most = config.gate.baseline_games - games, 4 * config.gate.groups_per_job
        pairing = Pairing(key, us, baseline, lacks, priority=rating_priority(config), groups=most)
        yield from next_evaluations(state, pairing, [name])


def _among_champions(state: State, key: str, config: GameConfig) -> list[Command]:
    """The next games of two champions, or of one and a baseline; one item at a time."""
    unique = f"rating/{key}"
    if state.cluster.feature_level < 2 or not config.gate.rating_games or unique in state.index.unique:
        return []
    pair = _next_pair(state, key, config)
    if pair is None:
        return []
    a, b = pair
    name = next_name(state, f"rating-{key}-{a[:12]}-{b[:12]}-{record(state, key, a, b)[1]}")
    if name is None:
        return []
    games = config.gate.groups_per_job * group_games(config)
    pairing = Pairing(key, a, b, games, priority=rating_priority(config))
    return [replace(item, unique=unique) for item in next_evaluations(state, pairing, [name])]


def _next_pair(state: State, key: str, config: GameConfig) -> tuple[str, str] | None:
    """Who should play next.

    The champions of a branch and of its parent, until they have met often enough to be compared; a model and the
    champion that it replaced, until they have enough games that did not promote it; then those whose games tell most
    about all, while the budget lasts.
    """
    lines = (key, *state.index.branches.get(key, ()))
    there = {digest for line in lines for digest in queries.models_there(state, line)}
    champions = [digest for digest in queries.champions(state, *lines)[:MAX_CHAMPIONS] if digest in there][::-1]
    for branch in state.index.branches.get(key, {}).values():
        latest = _to_compare(state, branch)
        if len(latest) == 2 and there.issuperset(latest):
            ours, theirs = (participant(digest, config) for digest in latest)
            if record(state, key, ours, theirs)[1] < IMPARTIAL_GAMES:
                return ours, theirs
    players = [*config.gate.baselines, *(participant(digest, config) for digest in champions)]
    promoting = promoting_games(state, [state.models[digest] for digest in champions])
    known = (state.standings.get(pair_key(key, a, b)) for a, b in combinations(players, 2))
    rows = [row for row in known if row is not None]
    fair = [impartial(row, promoting) for row in rows]
    for row, rest in zip(rows, fair, strict=True):
        if rest is row and (games := promoting.get(pair_key(key, row.a, row.b))):
            return games.a, games.b
    if len(champions) < 2 or sum(games_of(row.tally) for row in fair) >= config.gate.rating_games * len(champions):
        return None
    a, b = most_telling(fair, players, config.gate.groups_per_job * group_games(config))
    return (a, b) if model_of(a) else (b, a)


def _to_compare(state: State, branch: Branch) -> list[str]:
    """The last champion of a branch, and that of its parent at the same time; fewer while there are none."""
    until_ms = branch.finished_at_ms or state.now_ms
    lines = (queries.champions(state, key) for key in (branch.branch, branch.spec.parent))
    last = (next((one for one in line if state.models[one].promoted_at_ms <= until_ms), "") for line in lines)
    return [digest for digest in last if digest]
