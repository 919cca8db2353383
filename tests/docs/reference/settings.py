"""Generates the reference of the node configuration and of the cluster settings."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from enum import Enum
from typing import Any, get_args, get_type_hints

import msgspec
from msgspec import Struct

from ringrift_cluster.cli.app import app
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.config.node_settings import Settings, find_node_quantity
from ringrift_cluster.projects.sizing import ProgramSpeed, choose_pipeline_sizes
from ringrift_cluster.protocol.source_comments import read_field_comments
from ringrift_cluster.protocol.unit_fields import find_quantity
from statemachine.settings import codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import OutputRule, Restart, Template
from tests.docs.reference.markdown import Row, code, docstring, paragraph, render_rows, table
from tests.docs.reference.project_file import list_stage_rows
from tests.docs.reference.schemas import Schema, literal, type_name, unit
from tests.support.extensions import ALL_POLICIES

#: The distinct values that each source gives to a field, by (type name, field name).
PresetValues = dict[tuple[str, str], dict[str, list[Any]]]
PROJECTS_ADD = "projects add"
#: The project for which the values of `projects add` are shown.
EXAMPLE_SPEED, EXAMPLE_JOBS = ProgramSpeed(start_s=1.0, game_s=0.5), 8
UNIT_NOTE = (
    "For a [duration or a size](limits.md#sizes-and-durations), the Unit column gives the meaning and the range of a "
    "number that is written without a unit."
)
#: The autoscaler and `projects update` write these groups, so operators have no fields to set.
INTERNAL_GROUPS = {
    "rentals": "The autoscaler's record of rented machines and their cost. Do not change it.",
    "project": "The uploaded code versions of a project. Change it with `projects update` and `projects use`.",
}
#: The types whose fields are also keys of a stage in ringrift.toml, and the prefix of those keys.
STAGE_KEY_PREFIXES: dict[type[Struct], str] = {Template: "", OutputRule: "outputs.", Restart: "restart."}


def _node_rows() -> Iterator[Row]:
    schema = Settings.model_json_schema(by_alias=False)
    comments = read_field_comments(Settings)
    flags = {flag for param in app.commands["serve"].params for flag in param.opts}
    for name, field in Settings.model_fields.items():
        field_schema = schema["properties"][name]
        field_schema = schema["$defs"].get(field_schema.get("$ref", "").rpartition("/")[2], field_schema)
        default = field.default.value if isinstance(field.default, Enum) else field.default
        description = field.description or comments.get(name, "")
        if description and f"--{name.replace('_', '-')}" not in flags:
            description += " It has no flag, because process arguments are visible to other users."
        if description and (aliases := getattr(field.validation_alias, "choices", ())[2:]):
            description += f" Also read from {', '.join(map(code, aliases))}."
        kind = type_name(field_schema).removesuffix(" or null")
        yield (
            code(name),
            kind,
            unit(name, find_node_quantity(name)),
            "unset" if default is None else literal(default),
            description,
        )


def node_page() -> Iterator[str]:
    yield "# Node configuration"
    yield paragraph(
        "These settings configure one node process. A setting such as `data_dir` is a flag of `ringrift-node serve` "
        "(`--data-dir`), an environment variable (`RINGRIFT_DATA_DIR`), and a key of the TOML file that "
        "`--config-file` names. That is also the order of precedence. A change takes effect when the node restarts. "
        "The [cluster settings](cluster-settings.md) apply to all nodes. " + UNIT_NOTE
    )
    yield table(("Setting", "Type", "Unit", "Default", "Description"), _node_rows())


def _structs_in(hint: Any) -> Iterator[type[Struct]]:
    if isinstance(hint, type) and issubclass(hint, Struct):
        yield hint
        for field_hint in get_type_hints(hint).values():
            yield from _structs_in(field_hint)
    for argument in get_args(hint):
        yield from _structs_in(argument)


def _preset_values() -> PresetValues:
    values: PresetValues = defaultdict(lambda: defaultdict(list))

    def collect(source: str, value: object) -> None:
        if isinstance(value, tuple):
            for element in value:
                collect(source, element)
        elif isinstance(value, Struct):
            for name in value.__struct_fields__:
                field_value = getattr(value, name)
                collect(source, field_value)
                known = values[type(value).__name__, name][source]
                if not isinstance(field_value, Struct) and (plain := msgspec.to_builtins(field_value)) not in known:
                    known.append(plain)

    for profile in settings_profiles.Profile:
        collect(profile.value, tuple(settings_profiles.build_profile_settings(profile).values()))
    speeds = dict.fromkeys(("selfplay", "training", "evaluation"), EXAMPLE_SPEED)
    for section, sizes in choose_pipeline_sizes(speeds, EXAMPLE_JOBS).items():
        for name, size in sizes.items():
            values[get_type_hints(GameConfig)[section].__name__, name][PROJECTS_ADD].append(size)
    return values


def _summarize(values: list[Any]) -> str:
    if len(values) > 1 and all(type(value) is int for value in values):
        return f"{literal(min(values))} to {literal(max(values))}"
    text = " or ".join(map(literal, values))
    return text if len(text) <= 60 else "varies"


def _find_rows_of_stage_keys(kind: type[Struct], rows: list[Row]) -> list[Row]:
    """Return the rows without presets whose default and description are in the reference of ringrift.toml."""
    if kind not in STAGE_KEY_PREFIXES:
        return []
    stage_keys = {(name, default, description) for name, _, _, default, description in list_stage_rows()}
    repeated_rows = []
    for row in rows:
        name, field_type, _, default, presets, description = row
        key = code(STAGE_KEY_PREFIXES[kind] + name.strip("`"))
        links_to_nested_type = "](#" in field_type
        if (key, default, description) in stage_keys and not presets and not links_to_nested_type:
            repeated_rows.append(row)
    return repeated_rows


def _struct_blocks(kind: type[Struct], schema: Schema, presets: PresetValues) -> Iterator[str]:
    comments = read_field_comments(kind)
    rows: list[Row] = []
    for field in msgspec.structs.fields(kind):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        is_set = not field.required and default is not msgspec.UNSET
        plain = msgspec.to_builtins(default) if is_set else None
        overrides = [
            f"{source}: {_summarize(values)}"
            for source, values in presets[kind.__name__, field.name].items()
            if values and (values != [plain] or source == PROJECTS_ADD)
        ]
        rows.append(
            (
                code(field.name),
                type_name(schema["properties"][field.name], link=True),
                unit(field.name, find_quantity(kind, field.name)),
                literal(plain) if is_set else "required" if field.required else "unset",
                "; ".join(overrides),
                comments.get(field.name, ""),
            )
        )
    headings = ("Field", "Type", "Unit", "Default", "Presets", "Description")
    prefix = STAGE_KEY_PREFIXES.get(kind)
    keys = f"{code(prefix + '*')} keys" if prefix else "keys"
    link = f"[Fields that are also {keys} of a stage in ringrift.toml](ringrift-toml.md#keys-of-a-stage)"
    yield from render_rows(headings, rows, _find_rows_of_stage_keys(kind, rows), link)


def cluster_page() -> Iterator[str]:
    groups = {name: kind for name, kind in codec.GROUPS.items() if name not in INTERNAL_GROUPS}
    kinds = list(dict.fromkeys(nested for kind in groups.values() for nested in _structs_in(kind)))
    _, schemas = msgspec.json.schema_components(kinds)
    presets = _preset_values()
    yield "# Cluster settings"
    yield paragraph(
        "Cluster settings are stored in the replicated state, apply to all nodes, and take effect without a restart. "
        "A nested field is addressed by its path:"
    )
    yield (
        "```sh\nringrift-node settings show timing\n"
        "ringrift-node settings change timing timeout_ms.training=8h\n"
        "ringrift-node configs set connect-four training.window_games=20000\n```"
    )
    yield paragraph(UNIT_NOTE)
    yield paragraph(
        "The Presets column shows the values that differ from the default. `demo` and `fleet` are the presets of "
        "`ringrift-node settings seed`; a range covers the preset's configs or templates. `projects add` marks a value "
        "that this command derives from the measured speed of your programs. The value shown is for "
        f"{EXAMPLE_JOBS} concurrent jobs of programs that start in {EXAMPLE_SPEED.start_s:g} s and take "
        f"{EXAMPLE_SPEED.game_s:g} s per game. `projects add` does not change `timing` or other cluster-wide groups."
    )
    for name, kind in codec.GROUPS.items():
        yield f"## {name}{'/NAME' if name in codec.KEYED else ''}"
        if name in INTERNAL_GROUPS:
            yield INTERNAL_GROUPS[name]
            continue
        yield docstring(kind.__doc__, f"the settings group {name}")
        yield from _struct_blocks(kind, schemas[kind.__name__], presets)
        if name == "controller":
            rows = (
                (code(key), (policy.__doc__ or "").partition("\n\n")[0]) for key, (policy, _) in ALL_POLICIES.items()
            )
            yield table(("Controller", "Task"), rows)
    yield "## Nested objects"
    for kind in kinds:
        if kind not in groups.values():
            yield f"### {kind.__name__}"
            if kind.__doc__:
                yield docstring(kind.__doc__, kind.__name__)
            yield from _struct_blocks(kind, schemas[kind.__name__], presets)
