"""Generates the reference of `ringrift.toml` from its JSON Schema."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.projects.manifest_schema import build_project_file_schema
from ringrift_cluster.protocol.unit_fields import find_quantity
from statemachine.settings.templates import Template
from tests.docs.reference.markdown import Row, code, paragraph, table
from tests.docs.reference.schemas import Schema, literal, type_name, unit

HEADINGS = ("Key", "Type", "Unit", "Default", "Description")


def _rows(schema: Schema, prefix: str = "") -> Iterator[Row]:
    """Yield a row for each key of a table, followed by the keys of the tables nested in it."""
    for name, key in schema["properties"].items():
        default = literal(key["default"]) if "default" in key and "properties" not in key else ""
        if name in schema.get("required", ()):
            default = "required"
        kind = type_name(key).replace("object", "table").replace("map to", "table of")
        yield (
            code(prefix + name),
            kind,
            unit(name, find_quantity(Template, prefix + name)),
            default,
            key.get("description", ""),
        )
        if "properties" in (nested := key.get("items") or key):
            yield from _rows(nested, f"{prefix}{name}.")


def list_stage_rows() -> list[Row]:
    return list(_rows(build_project_file_schema()["definitions"]["stage"]))


def page() -> Iterator[str]:
    schema = build_project_file_schema()
    stages = {name: key for name, key in schema["properties"].items() if "allOf" in key}
    others = {name: key for name, key in schema["properties"].items() if name not in stages}
    loops = {name: {"type": "object", "description": others[name]["description"]} for name in ("loop", "loop_on_cpu")}
    yield "# ringrift.toml reference"
    yield paragraph(
        "`ringrift.toml` in the root of a project describes the project's pipeline. [Bring your own "
        "engine](../training/engine.md) shows how to write the file, and [Job templates](job-templates.md) "
        "lists the placeholders that commands can use."
    )
    yield "## Top-level keys"
    yield table(HEADINGS, _rows(schema | {"properties": others | loops}))
    yield paragraph(
        "`[loop.selfplay]`, `[loop.training]` and `[loop.gate]` accept the fields of "
        "[Selfplay](cluster-settings.md#selfplay), [Training](cluster-settings.md#training) and "
        "[Gate](cluster-settings.md#gate). Those tables also show the values that `projects add` chooses for fields "
        "that the file does not set. A size that the file sets is not "
        "[automatic](../concepts/pacing.md#automatic-sizes). To use the file's sizes only as initial values, set "
        "`fixed_sizes = []` in `[loop.training]`."
    )
    yield "## Stages"
    stage_rows = [(code(f"[{name}]"), key["description"]) for name, key in stages.items()]
    yield table(("Table", "Description"), [*stage_rows, ("Any other", schema["additionalProperties"]["description"])])
    yield "## Keys of a stage"
    yield table(HEADINGS, list_stage_rows())
