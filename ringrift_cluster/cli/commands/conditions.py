"""The options and messages about a test's conditions, which the test commands and the project commands share."""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Annotated

from msgspec import UNSET, UnsetType

from executors.storage.durable_files import sha256_of
from executors.text.plurals import format_names
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.client import Client
from ringrift_cluster.projects import manifest
from ringrift_cluster.protocol.base import ALL_ROWS, Scalar
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings.projects import DIRTY, ProjectVersions

#: Maximum number of tests that a note names.
MAX_NAMED_TESTS = 5

ConditionParams = Annotated[
    list[str] | None,
    Option(
        "--param",
        "-p",
        help="A parameter of the evaluation program for these games only, as NAME=VALUE, such as the time control or "
        "the book. Can be repeated.",
    ),
]
Referee = Annotated[
    str,
    Option(
        help="The code version that provides the referee and the book: a commit or digest prefix from `projects "
        "versions`. Default: the selected version. Any other version requires the admin scope.",
        names="version",
    ),
]


def parse_condition_params(texts: Sequence[str] | None) -> dict[str, Scalar] | UnsetType:
    """Parse the values of `--param`, or exit with a usage error."""
    params: dict[str, Scalar] = {**parse_name_value_pairs(texts, "--param")}
    return params or UNSET


def format_conditions(conditions: PlayingConditions | None, status: str) -> Iterator[str]:
    """Yield the lines that describe the conditions of a test with this status."""
    if conditions is None:
        if status == "running":
            yield "conditions: not recorded; the games follow the current settings of the config"
        return
    params = [f"{name}={shlex.quote(value)}" for name, value in conditions.params.items()]
    overridden = f" (given for this test: {', '.join(conditions.overridden)})" if conditions.overridden else ""
    yield f"parameters: {' '.join(params) or 'none'}{overridden}"
    program = f"template {conditions.template}"
    if conditions.version:
        program += f", version {conditions.version[:12]}"
    if conditions.commit:
        suffix = DIRTY if conditions.commit.endswith(DIRTY) else ""
        program += f" of commit {conditions.commit[:10]}{suffix}"
    yield f"referee: {program}"
    if conditions.harness:
        yield f"default search settings: {conditions.harness}"


def warn_if_project_file_differs(client: Client, config: str, conditions: PlayingConditions | None) -> None:
    """Print a warning if the current directory's `ringrift.toml` differs from that of the selected version."""
    if conditions is None or not conditions.project:
        return
    checkout = manifest.find_enclosing_project(Path.cwd())
    project_file = checkout / manifest.FILE
    if not project_file.is_file():
        return
    project = decode_response(client.setting(f"project/{conditions.project}").value, ProjectVersions)
    selected_version = project.find(project.selected)
    if selected_version is None or sha256_of(project_file).startswith(selected_version.stages):
        return
    if os.path.realpath(checkout) != os.path.realpath(project.checkout) and not _defines_config(checkout, config):
        return
    print_notice(
        f"{project_file} differs from that of the selected version {selected_version.title}, "
        "and these games do not use your edits. To use them, run `ringrift-node projects update` and start again; "
        "to change a parameter for one test, use -p NAME=VALUE."
    )


def _defines_config(checkout: Path, config: str) -> bool:
    try:
        return config in manifest.load_project(checkout, "").configs
    except manifest.BadProject:
        return False


def describe_running_tests(client: Client, configs: Collection[str]) -> list[str]:
    """Return notes on how a change to the project of these configs affects their running tests and tournaments."""
    query = PlanFilter(status="running", limit=ALL_ROWS)
    tests = [(test.test_id, test.config, test.conditions) for test in client.abtests(query).tests]
    tests += [(row.tournament_id, row.config, row.conditions) for row in client.tournaments(query).tournaments]
    unaffected_ids = []
    affected_ids = []
    for test_id, config, conditions in tests:
        parent_config, _, _ = config.rpartition(".")
        if config not in configs and parent_config not in configs:
            continue
        if conditions is not None:
            unaffected_ids.append(test_id)
        else:
            affected_ids.append(test_id)
    notes = []
    if unaffected_ids:
        notes.append(
            f"running tests keep the conditions with which they started: "
            f"{format_names(unaffected_ids, MAX_NAMED_TESTS)}"
        )
    if affected_ids:
        notes.append(
            "running tests that have not recorded their conditions now play under the new conditions: "
            f"{format_names(affected_ids, MAX_NAMED_TESTS)}; cancel and restart them if the change affects their games"
        )
    return notes
