"""Steps that delete configs, projects and templates, and a search for the rows that a deletion has left."""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator

import msgspec

from statemachine.commands import Command
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.deletions import DeleteResource, PurgeConfig, PurgeSweep
from statemachine.commands.matches import RecordMatch
from statemachine.commands.sweeps import AddLines, SweepLine
from statemachine.commands.work import CancelWork
from statemachine.deletion.resources import plan_deletion
from statemachine.errors import Refused
from statemachine.feature_levels import KEPT_RESULTS, RESOURCE_DELETION
from statemachine.state import State
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    build_pair_result,
    define_game_config,
    define_template,
    digest_of,
)

#: The tables that record what has happened, and so may name a deleted config.
_RECORD_TABLES = ("events", "requests", "tombstones")


def confirm_deletion(state: State, resource: str, *, stop: bool = False) -> DeleteResource:
    """Return the command that confirms the current plan."""
    return DeleteResource(resource, plan_deletion(state, resource, stop=stop).confirmation, stop)


def delete(resource: str, *, stop: bool = False) -> Callable[[StateMachineCluster], Command]:
    """Build a step that lists and deletes a resource."""
    return lambda cluster: confirm_deletion(cluster.state, resource, stop=stop)


def list_rows_that_mention(state: State, name: str) -> list[str]:
    """Return the rows of all tables, including tables that are added later, whose key or fields contain a name."""
    mention = re.compile(rf"(?<!\w){re.escape(name)}(?!\w)".encode())
    return [
        f"{table} {key}"
        for table, rows in state.tables.items()
        if table not in _RECORD_TABLES
        for key, row in rows.items()
        if mention.search(msgspec.json.encode((key, row)))
    ]


def generate_deletion_commands(state: State, rng: random.Random) -> Iterator[Command]:
    """Generate the commands of a trial config and template for a random history, and delete them at times."""
    if not state.cluster.supports(RESOURCE_DELETION):
        return
    resource = rng.choice(("config/trial", "config/trial", "config/go9_2p", "template/trial", "project/trial"))
    try:
        yield confirm_deletion(state, resource, stop=rng.random() < 0.8)
    except Refused:
        yield DeleteResource(resource, "0-unknown")
    yield PurgeConfig("trial")
    if state.cluster.supports(KEPT_RESULTS):
        yield from _generate_sweep_deletion(state, rng)
    number = rng.randrange(1_000)
    yield rng.choice((define_game_config("trial"), define_template("trial")))
    yield add_work(f"selfplay-trial-{number}", config="trial")
    yield RecordMatch(f"trial-{number}", "trial", build_pair_result("heuristic", "random", 1), "judge")
    yield RegisterArtifact(digest_of(f"trial {number}"), 5, "model", "trial", "judge")


def _generate_sweep_deletion(state: State, rng: random.Random) -> Iterator[Command]:
    """A sweep of the other generators rarely finishes, so a sweep of one line is queued and cancelled here too."""
    yield rng.choice((AddLines("trial", (SweepLine(1, "true"),), 30_000), CancelWork("trial-1"), PurgeSweep("trial")))
    if state.index.line_ends:
        yield confirm_deletion(state, f"sweep/{rng.choice(sorted(state.index.line_ends))}")
