"""What branches have come to: what they have used, and whether they learn better than their parent.

`family_of` reads the rows of a config and its branches in a moment. `readings` fits ratings to them, which takes
longer, and needs the state no more.

Runs are compared where they had spent as much. A branch counts on from what its parent had spent at its start, so equal
spending is the same number for both. One run of each is compared by its champions, several by one number each;
`experiments.comparison` has the words.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import participant
from ringrift_cluster.controllers.experiments.branch_differences import differences
from ringrift_cluster.controllers.experiments.branches import trouble
from ringrift_cluster.controllers.experiments.comparison import (
    ERROR,
    Comparison,
    compare_champions,
    compare_settings,
    number_of_run,
    value_at,
)
from ringrift_cluster.protocol.branches import OwnSetting
from statemachine.accounting import costs, spending
from statemachine.evaluation.abtests import half_interval
from statemachine.evaluation.elo import SCALE, rankings, table_of
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model
from statemachine.schema.peers import PeerStatus
from statemachine.schema.populations import Population
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import ConfigResults

HOUR_MS = 3_600_000
#: a run that ended so has not learnt for as long as the others of its group
EARLY_ENDS = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})
MACHINE_TIME, COST = "machine time", "cost"
Measure = Callable[[Spent], float]
MEASURES: dict[str, Measure] = {MACHINE_TIME: lambda spent: spent.machine_ms, COST: lambda spent: spent.cent_ms}
TEXTS: dict[str, Callable[[float], str]] = {
    MACHINE_TIME: lambda used: f"{used / HOUR_MS:.3g} GPU hours",
    COST: lambda used: f"{used / HOUR_MS:.3g} cents",
}


class ConfigStanding(Struct, frozen=True):
    """What a config has at a moment."""

    spent: Spent
    games: int
    champion: str


class Family(Struct, frozen=True):
    """A config and its branches at a moment."""

    parent: str
    config: GameConfig
    branches: tuple[Branch, ...]
    #: of the config and of each branch
    standings: Mapping[str, ConfigStanding]
    #: of each branch
    differences: Mapping[str, list[OwnSetting]]
    #: the results of the whole game, with the models of all
    table: ConfigResults
    #: whether the price of each machine is known
    priced: bool
    #: by the name of their group
    populations: Mapping[str, Population]
    #: of branches that learn nothing now: why
    troubles: Mapping[str, str] = {}


class RunGroup(Struct, frozen=True):
    """The runs of one way of learning with their control runs, in the order of their starts."""

    parent: str
    name: str
    runs: tuple[Branch, ...]


class Reading(Struct, frozen=True):
    """What may be said about a group at equal spending."""

    #: `machine time` or `cost`
    at: str
    #: since their start, such as "12 GPU hours"
    spent: str
    comparison: Comparison
    #: the models that were compared; empty where runs were
    players: tuple[str, ...] = ()


def groups_of(branches: Iterable[Branch]) -> dict[str, RunGroup]:
    """Branches by parent and group, in the order of their starts."""
    found: dict[str, list[Branch]] = {}
    for row in sorted(branches, key=lambda row: row.seq):
        found.setdefault(f"{row.spec.parent}.{row.spec.group}", []).append(row)
    return {key: RunGroup(runs[0].spec.parent, runs[0].spec.group, tuple(runs)) for key, runs in found.items()}


def family_of(state: State, parent: str) -> Family:
    """The rows of a config and its branches."""
    config = state.config(parent)
    assert config is not None  # branches have a parent, and configs are never removed
    rows = state.index.branches.get(parent, {})
    spent = spending.until_now(state, {parent, *rows})
    champions, totals = state.index.champions, state.totals
    alive = (
        [name for name, peer in state.peers.items() if peer.status is PeerStatus.ALIVE] if spent[parent].cent_ms else []
    )
    return Family(
        parent,
        config,
        tuple(rows.values()),
        {
            key: ConfigStanding(one, totals[key].games if key in totals else 0, champions.get(key, ""))
            for key, one in spent.items()
        },
        {key: differences(state, row) for key, row in rows.items()},
        table_of(state, parent),
        bool(alive) and all(costs.price_of(state, peer) is not None for peer in alive),
        {row.spec.group: row for row in state.populations.values() if row.spec.parent == parent},
        {key: why for key, row in rows.items() if (why := trouble(state, row))},
    )


class Pool:
    """The ratings of a config and its branches together. Each is fitted when it is asked for first, and kept."""

    def __init__(self, table: ConfigResults) -> None:
        #: as `table_of` has it for the config
        self.table = table
        self._everybody = replace(table, config="")
        self._differences: dict[tuple[str, str], tuple[float, float] | None] = {}

    @cached_property
    def elo(self) -> dict[str, float]:
        """Of everybody whom games tie to a baseline."""
        return {row.participant: row.elo for row in rankings(self._everybody) if row.anchored}

    def difference(self, us: str, them: str) -> tuple[float, float] | None:
        """How much stronger one is than another, with the standard error; None while no games tie them together."""
        if (us, them) not in self._differences:
            rows = rankings(self._everybody, {them: 0.0})
            row = next((row for row in rows if row.participant == us and row.anchored), None)
            self._differences[us, them] = (row.elo, row.stderr) if row is not None else None
        return self._differences[us, them]


def readings(family: Family, group: RunGroup, pool: Pool) -> list[Reading]:
    """What may be said about a group; nothing while a side has no champion, or the champions have not met."""
    found: list[Reading] = []
    for at in (MACHINE_TIME, COST) if family.priced else (MACHINE_TIME,):
        reading = _read(family, group, pool, at)
        if reading is not None and (not found or reading.comparison != found[0].comparison):
            found.append(reading)
    return found


def what_next(family: Family, group: RunGroup, found: Sequence[Reading]) -> str:
    """What comes next for a group, or what would settle the question."""
    running = [row for row in group.runs if row.status is BranchStatus.RUNNING]
    if not found:
        lacking = [row.branch for row in group.runs if not family.standings[row.branch].champion]
        if lacking and running:
            return f"{lacking[0]} has no champion yet; once each run has one they are compared."
        if lacking:
            return f"{lacking[0]} ended without a champion, so there is nothing to compare."
        return "Their champions have not met yet; they play each other among the next games for ratings."
    compared = found[0].comparison
    if running and not any(_has_own_champion(family, row) for row in running):
        return f"{group.name} still plays with the champion that it began with; its first own one is compared."
    if running:
        hours = running[0].spec.machine_ms / HOUR_MS
        until = f"until each run has used {hours:g} GPU hours" if hours else "until somebody ends it"
        return f"It goes on {until}."
    if compared.verdict == "better" and all(row.taken_over is None for row in group.runs):
        command = f"ringrift-node branch take-over {group.parent} {group.name} --reason TEXT"
        return f"`{command}` has {group.parent} go on with it."
    if found[0].players and compared.settles:
        # As many games between the two as leave a quarter of the variance.
        stderr = (compared.high - compared.low) / 2 / half_interval(ERROR)
        games = math.ceil(3 * (2 * SCALE / stderr) ** 2 / 100) * 100
        players = " ".join(digest[:12] for digest in found[0].players)
        return f"`ringrift-node abtest start {group.parent} {players} --fixed --games {games}` halves the interval."
    # A sentence about settings ends with it.
    return "" if compared.about == "settings" else compared.settles


def _has_own_champion(family: Family, row: Branch) -> bool:
    model = family.table.models.get(family.standings[row.branch].champion)
    return model is not None and model.config == row.branch


class _Run(Struct, frozen=True):
    """The champions of a run, each since some spending, and what was spent at its start and its end."""

    key: str
    line: Sequence[tuple[float, str]]
    start: float
    end: float


def _read(family: Family, group: RunGroup, pool: Pool, at: str) -> Reading | None:
    measure = MEASURES[at]
    ours, controls = _sides(group)
    if not ours:
        return None
    sides = [[_run(family, row, measure) for row in rows] for rows in (ours, controls)]
    if not controls:
        sides[1] = [_parent(family, ours[0], measure)]
    used = min(run.end - run.start for side in sides for run in side)
    spent = TEXTS[at](used)
    if len(sides[0]) == len(sides[1]) == 1:
        players = tuple(value_at(run.line, run.start + used) or "" for (run,) in sides)
        compared = _champions(family, pool, ours[0], *players) if all(players) else None
        return Reading(at, spent, compared, players) if compared is not None else None
    numbers = [_numbers(family, pool, side, used) for side in sides]
    if any(len(found) < len(side) for found, side in zip(numbers, sides, strict=True)):
        return None
    earlier = _earlier(family, group, pool, measure)
    return Reading(at, spent, compare_settings(group.name, *numbers, spent=spent, earlier=earlier))


def _sides(group: RunGroup) -> tuple[list[Branch], list[Branch]]:
    """Runs with the changes, and control runs; without those that ended early, if others are left."""
    ours, controls = ([row for row in group.runs if row.spec.control is control] for control in (False, True))
    return _whole(ours), _whole(controls)


def _whole(rows: list[Branch]) -> list[Branch]:
    return [row for row in rows if row.status not in EARLY_ENDS] or rows


def _run(family: Family, row: Branch, measure: Measure) -> _Run:
    standing, start, taken = family.standings[row.branch], measure(row.start), row.taken_over
    end = max(measure(standing.spent), start)
    line = _promotions(family, row.branch, measure)
    if not row.spec.anew:
        line = [(start, value_at(_promotions(family, family.parent, measure), start) or row.model), *line]
    if taken is not None and taken.model is not None:
        line = sorted([*line, (measure(taken.model.spent or Spent()), taken.champion)])
    if standing.champion and standing.champion != (line[-1][1] if line else ""):
        line.append((end, standing.champion))
    return _Run(row.branch, line, start, end)


def _parent(family: Family, row: Branch, measure: Measure) -> _Run:
    """What the parent did since the start of a branch, until it took that over."""
    standing, start = family.standings[family.parent], measure(row.start)
    line, end = _promotions(family, family.parent, measure), measure(standing.spent)
    moved = row.taken_over.champion if row.taken_over is not None and row.taken_over.model is not None else ""
    if moved:
        since = next(at for at, digest in line if digest == moved)
        line, end = [one for one in line if one[0] <= since and one[1] != moved], since
    elif standing.champion and standing.champion != (line[-1][1] if line else ""):
        line.append((end, standing.champion))
    return _Run(family.parent, line, start, max(end, start))


def _promotions(family: Family, key: str, measure: Measure) -> list[tuple[float, str]]:
    """The champions of a config, each with what had been spent when it became one."""
    models = [one for one in family.table.models.values() if one.config == key and one.promoted_at_ms]
    models.sort(key=lambda one: (measure(one.spent or Spent()), one.promoted_at_ms))
    return [(measure(one.spent or Spent()), one.digest) for one in models]


def _champions(family: Family, pool: Pool, row: Branch, us: str, them: str) -> Comparison | None:
    """One run of each, by the champions that they had; None while these have not met."""
    name, other = _name(family, us), _name(family, them)
    if us == them:
        return compare_champions(name, name, 0.0, 0.0)
    if _as_made(family, us).config != row.branch:
        name = f"{name} (which {row.spec.group} began with)"
    found = pool.difference(participant(us, family.config), participant(them, family.config))
    return compare_champions(name, other, *found) if found is not None else None


def _numbers(family: Family, pool: Pool, runs: Iterable[_Run], used: float) -> list[float]:
    """Of each run whose champions are rated, their mean Elo in the last quarter of what it spent."""
    found = []
    for run in runs:
        rated = [(at, pool.elo.get(participant(digest, family.config))) for at, digest in run.line]
        line = [(at, elo) for at, elo in rated if elo is not None]
        found.append(number_of_run(line, run.start, run.start + used))
    return [one for one in found if one is not None]


def _earlier(family: Family, group: RunGroup, pool: Pool, measure: Measure) -> list[list[float]]:
    """The numbers of other runs with the same settings that have used their time: they tell how much runs differ."""
    found = []
    for other in groups_of(family.branches).values():
        for rows in _sides(other) if other.name not in {group.name, *family.populations} else ():
            if len(rows) > 1 and all(row.status is BranchStatus.COMPLETED for row in rows):
                runs = [_run(family, row, measure) for row in rows]
                found.append(_numbers(family, pool, runs, min(run.end - run.start for run in runs)))
    return found


def _name(family: Family, digest: str) -> str:
    """A champion as sentences call it: `g12 of slow`."""
    model = _as_made(family, digest)
    return f"g{model.generation} of {model.config.removeprefix(f'{family.parent}.')}"


def _as_made(family: Family, digest: str) -> Model:
    """A champion as the branch had it that made it, also when the parent has it now."""
    taken = [row.taken_over.model for row in family.branches if row.taken_over is not None]
    return next((one for one in taken if one is not None and one.digest == digest), family.table.models[digest])
