"""Evaluations: two participants of a config play groups of games, as an ordinary work item of the config's gate."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from executors.engines import version_players
from executors.jobs.templates import seed_of
from ringrift_cluster.controllers.work_items import work_item
from statemachine.commands.work import AddWork
from statemachine.models.registry import model_of
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.matches import pair_key
from statemachine.schema.peers import PeerStatus
from statemachine.schema.plans import Plan
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import score_of
from statemachine.types import Input

T = TypeVar("T", Gauntlet, Plan)

#: how much less urgent other games are than the tests that decide promotions
LESS_URGENT = 5


class Pairing(Struct, frozen=True):
    """Two participants, each a baseline or "SHA256@HARNESS", and the games that they lack against each other."""

    config: str
    a: str
    b: str
    games: int
    #: the test or plan that counts the games
    gauntlet: str = ""
    #: in the place of the gate's own
    priority: int | None = None
    #: most groups of games in one evaluation; 0: as the gate says
    groups: int = 0
    params: Mapping[str, str] = {}


def next_evaluations(state: State, pairing: Pairing, names: Iterable[str], made: Iterable[Work] = ()) -> list[AddWork]:
    """The evaluations to queue next for the games that a pairing lacks, at most one for each name.

    Those that were `made` before and are open play a part of these games already.
    """
    config = state.configs()[pairing.config]
    left = -(-pairing.games // group_games(config)) - groups_asked(made)
    most = pairing.groups or config.gate.groups_per_job
    return [
        _evaluation(state, config, pairing, name, min(most, left - before))
        for name, before in zip(names, range(0, left, most), strict=False)
    ]


def _evaluation(state: State, config: GameConfig, pairing: Pairing, name: str, groups: int) -> AddWork:
    """The item that plays some groups. A model is an input called `a` or `b`, a baseline a parameter of that name."""
    gate = config.gate
    sides = {"a": pairing.a, "b": pairing.b}
    models = {side: model_of(player) for side, player in sides.items()}
    stage = gate.stage if pairing.priority is None else replace(gate.stage, priority=pairing.priority)
    by_versions = bool(version_players.version_of(pairing.a))
    if by_versions:
        stage = replace(stage, template=version_players.TEMPLATE, params={}, needs=None)
    return work_item(
        name,
        "evaluation",
        pairing.config,
        stage,
        params={
            # Names are used again once old rows are removed, and the same seed would repeat the same games.
            "seed": str(seed_of(f"{name} {state.cluster.seq}")),
            "groups": str(groups),
            # For programs that know games alone, unless the stage says how many they play.
            **({} if "games" in gate.stage.params else {"games": str(groups * group_games(config))}),
            # What a player takes from itself rates nobody.
            **({} if pairing.a == pairing.b else {"participant_a": pairing.a, "participant_b": pairing.b}),
            **({"players": str(config.players)} if by_versions else _engines(pairing, gate.harness)),
            **{side: player for side, player in sides.items() if not models[side]},
            **pairing.params,
        },
        inputs=tuple(Input(name=side, digest=digest) for side, digest in models.items() if digest),
        gauntlet=pairing.gauntlet,
    )


def _engines(pairing: Pairing, usual: str) -> dict[str, str]:
    """How each side is played, when that is not for both how the config's gate plays models."""
    # That weights are played by their heuristic needs no word.
    played = [player.partition("@")[2].replace(HEURISTIC, "") or usual for player in (pairing.a, pairing.b)]
    return {"engine": ",".join(played)} if set(played) != {usual} else {}


def rating_priority(config: GameConfig) -> int:
    """The priority of games on which no promotion depends: below its tests, which would wait behind older ones."""
    return min(config.selfplay.stage.priority, max(config.gate.stage.priority - LESS_URGENT, 0))


def participant(digest: str, config: GameConfig) -> str:
    """The name under which a model is rated: its digest and the harness that plays it."""
    return f"{digest}@{config.gate.harness}"


def record(state: State, config: str, us: str, them: str) -> tuple[int, int]:
    """The half points that one participant took from another in all counted games, and the number of these games."""
    row = state.standings.get(pair_key(state.index.game_of(config), us, them))
    if row is None:
        return 0, 0
    won, drawn, lost = score_of(row.tally)
    return 2 * (won if us == row.a else lost) + drawn, won + drawn + lost


def changed_at_ms(state: State, key: str, config: GameConfig) -> int:
    """When somebody last changed how the models of a config are played."""
    names = (f"config/{state.index.game_of(key)}", f"template/{config.gate.stage.template}")
    return max(row.at_ms if (row := state.settings.get(name)) else 0 for name in names)


def group_games(config: GameConfig) -> int:
    """Games of one group: one opening, with each player in each seat."""
    return 2 if config.players == 2 else 2 * config.players


def groups_asked(rows: Iterable[Work]) -> int:
    """How many groups the open ones of some evaluations play."""
    asked = (row.spec.params.get("groups", "") for row in rows if row.status in OPEN_WORK)
    return sum(int(groups) for groups in asked if groups.isdecimal())


def left_over(state: State, tests: Mapping[str, T]) -> Iterator[tuple[Work, T]]:
    """The open evaluations of tests or plans that are over, each with its own: they change nothing any more."""
    for name, items in state.index.gauntlet_work.items():
        if (test := tests.get(name)) is not None and test.finished_at_ms:
            yield from ((state.work[item], test) for item in items)


def under_way(state: State, test: str) -> list[Work]:
    """The open evaluations of a test, without those on machines that have fallen silent."""
    return [row for item in state.index.gauntlet_work.get(test, ()) if not is_silent(state, row := state.work[item])]


def is_silent(state: State, row: Work) -> bool:
    """Whether an item's job is on a node that is not heard any more."""
    job = state.jobs.get(row.job)
    peer = state.peers.get(job.peer) if job is not None else None
    return peer is not None and peer.status is not PeerStatus.ALIVE


def waiting_evaluations(state: State, key: str) -> Iterator[Work]:
    """The pending evaluations of a config."""
    group = state.index.group("evaluation", key)
    return (state.work[name] for _, _, name in group.queue) if group else iter(())
