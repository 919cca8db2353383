"""Command, record and setting schemas are frozen at each released feature level, so releases can share a log."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated
from unittest import mock

import msgspec
import pytest
from msgspec import UNSET, Struct, UnsetType

from statemachine import commands, types
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import CancelWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.schema.figures import Totals
from statemachine.schema.tables import TABLE_LEVELS, TABLES
from statemachine.settings import codec as settings_codec
from statemachine.versioned_structs import SinceLevel, struct_type_at_level
from tests.support.histories import generate_history
from tests.support.shapes import GOLDEN, Shapes, build_shapes, describe_differences, read_recorded_shapes

HOW = "docs/internals/architecture.md#adding-a-field-to-a-row-a-command-or-a-setting"


def complaint(before: Shapes, now: Shapes) -> str:
    """Describe each schema change and link to the instructions for adding a field. Return "" if nothing changed."""
    found = "\n".join(describe_differences(before, now))
    return (
        f"what a released feature level knows has changed; {HOW} says how a field is added:\n{found}" if found else ""
    )


@pytest.mark.many_cases
@pytest.mark.parametrize("folder", sorted(GOLDEN.glob("feature-level-*")), ids=lambda path: path.name)
def test_a_field_of_a_released_command_row_or_setting_is_neither_new_nor_gone_nor_changed(folder: Path):
    problem = complaint(read_recorded_shapes(folder), build_shapes(int(folder.name.removeprefix("feature-level-"))))
    assert not problem, problem


@pytest.mark.parametrize("table", TABLES)
def test_a_later_field_of_a_row_is_not_written_while_it_is_not_set(table):
    kind = TABLES[table]
    first = {field.name for field in msgspec.structs.fields(struct_type_at_level(kind, 1))}
    written = [
        field.name
        for field in msgspec.structs.fields(kind)
        if TABLE_LEVELS.get(table, 1) == 1 and field.name not in first and field.default is not UNSET
    ]
    assert not written, f"{kind.__name__}.{written[0]} must be UNSET by default; {HOW} says why"


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("level", range(1, SUPPORTED_FEATURE_LEVEL + 1))
def test_a_release_of_a_level_reads_every_row_of_that_level_whole(level):
    machine = StateMachine()
    for entry in generate_history(seed=5, entries=400, level=level):
        machine.apply(*entry)
    for table, rows in machine.state.tables.items():
        assert not rows or TABLE_LEVELS.get(table, 1) <= level
        known = struct_type_at_level(TABLES[table], level)
        for row in rows.values():
            written = msgspec.msgpack.encode(row)
            read = msgspec.msgpack.decode(written, type=known)
            assert msgspec.to_builtins(read) == msgspec.to_builtins(row), f"{table}: see {HOW}"


class Colourful(types.Needs, frozen=True):
    colour: str = ""


class Tinted(CancelWork, frozen=True, tag="work.cancel"):
    required_level = CancelWork.required_level
    required_scope = CancelWork.required_scope

    colour: str = ""


class LaterSetting(settings_codec.Retention, frozen=True):
    colour: Annotated[str, SinceLevel(SUPPORTED_FEATURE_LEVEL + 1)] = ""


class EagerSetting(settings_codec.Retention, frozen=True):
    colour: str = ""


class LaterRow(Totals, frozen=True):
    colour: Annotated[str | UnsetType, SinceLevel(SUPPORTED_FEATURE_LEVEL + 1)] = UNSET


class EagerRow(Totals, frozen=True):
    colour: str = ""


def holding(needs: type[Struct]) -> type[Struct]:
    namespace = {"required_level": 1}
    return msgspec.defstruct("AddWork", [("needs", needs)], namespace=namespace, tag_field="kind", tag="work.add")


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize(
    ("change", "named"),
    [
        (mock.patch.object(commands, "Effect", DrainPeer | Tinted), "commands work.cancel colour is new"),
        (mock.patch.dict(settings_codec.GROUPS, retention=EagerSetting), "settings retention colour is new"),
        (mock.patch.dict(TABLES, totals=EagerRow), "rows totals colour is new"),
        (
            mock.patch.dict(TABLES, jobs=msgspec.defstruct("Job", [("needs", Colourful)])),
            "jobs needs.colour is new",
        ),
        (
            mock.patch.object(commands, "Effect", DrainPeer | holding(Colourful)),
            "work.add needs.colour is new",
        ),
    ],
    ids=["command", "setting", "row", "value in a row", "value in a command"],
)
def test_a_field_that_does_not_say_its_level_is_named_with_the_page_that_says_how(change, named):
    before = build_shapes(2)
    with change:
        said = complaint(before, build_shapes(2))
    assert named in said
    assert HOW in said


@pytest.mark.system
@pytest.mark.many_cases
def test_a_field_that_says_its_level_changes_no_earlier_one():
    before, newest = build_shapes(SUPPORTED_FEATURE_LEVEL), SUPPORTED_FEATURE_LEVEL + 1
    with (
        mock.patch.dict(settings_codec.GROUPS, retention=LaterSetting),
        mock.patch.dict(TABLES, totals=LaterRow),
    ):
        assert build_shapes(SUPPORTED_FEATURE_LEVEL) == before
        assert [*describe_differences(before, build_shapes(newest))] == [
            "rows totals colour is new",
            "settings retention colour is new",
        ]


def test_the_page_that_failures_name_has_that_heading():
    page, _, heading = HOW.partition("#")
    text = Path(__file__).parents[2].joinpath(page).read_text()
    headings = [
        line.lstrip("# ").lower().replace(",", "").replace(" ", "-") for line in text.splitlines() if line[:1] == "#"
    ]
    assert heading in headings
