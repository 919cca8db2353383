"""The `templates` commands, which show the job templates among the cluster settings."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import msgspec

from executors.text.suggestions import known_names_hint
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.render.table import Fields, Printable, Table
from ringrift_cluster.client import Client

app = Group(
    help="""List and inspect job templates.

    A template defines how a job starts its program and reads the result. `projects add` creates one for each stage,
    and `settings set template/NAME JSON` creates or replaces one directly.
    """
)

NO_TEMPLATES = "No job templates exist. Run `ringrift-node projects add DIRECTORY` to create those of a project."


class TemplateSummary(msgspec.Struct, frozen=True):
    """A job template and the configs that use it."""

    name: str
    project: str
    configs: list[str]
    version: int
    #: The value of the setting `template/NAME`.
    value: dict[str, Any]


class TemplateList(msgspec.Struct, frozen=True):
    templates: list[TemplateSummary]


def _find_template_references(value: object) -> Iterator[str]:
    """Yield the template of each stage in a config's JSON value, which may come from a newer release."""
    if isinstance(value, dict):
        if isinstance(value.get("template"), str):
            yield value["template"]
        value = [child for name, child in value.items() if name != "params"]
    if isinstance(value, list):
        for child in value:
            yield from _find_template_references(child)


def _fetch_templates(client: Client) -> list[TemplateSummary]:
    settings = client.settings().settings
    references = {
        row.name.removeprefix("config/"): set(_find_template_references(msgspec.json.decode(row.value)))
        for row in settings
        if row.name.startswith("config/")
    }
    templates = []
    for row in settings:
        group, _, name = row.name.partition("/")
        if group == "template":
            value = msgspec.json.decode(row.value)
            configs = [config for config, names in references.items() if name in names]
            templates.append(TemplateSummary(name, value.get("project", ""), configs, row.version, value))
    return templates


def _format_command(template: TemplateSummary) -> str:
    """Join the arguments. No shell reads them, so quotes only show where an argument with spaces ends."""
    return " ".join(word if word.split() == [word] else shlex.quote(word) for word in template.value["argv"])


@app.command("list")
def list_templates(call: CliContext) -> None:
    """List the job templates and the configs that use them."""
    cells = {"command": _format_command}
    columns = "template=name project configs +version command"
    call.emit(
        TemplateList(_fetch_templates(call.client)),
        lambda value: [Table.from_objects(value.templates, columns, cells, empty=NO_TEMPLATES)],
    )


@app.command("show")
def show_template(
    call: CliContext, template: Annotated[str, Argument(help="The template name.", names="template")]
) -> None:
    """Show a template's command, outputs and requirements."""
    templates = {entry.name: entry for entry in _fetch_templates(call.client)}
    name = template.removeprefix("template/")
    if name not in templates:
        raise fail(f"unknown template {name!r}{known_names_hint(name, templates)}.", EXIT_NOT_FOUND)
    call.emit(templates[name], _format_template)


def _format_template(template: TemplateSummary) -> Iterable[Printable]:
    value = template.value
    needs = {name: amount for name, amount in (value.get("needs") or {}).items() if amount}
    yield Fields(
        {
            "Template": template.name,
            "Project": template.project,
            "Configs": template.configs,
            "Command": _format_command(template),
            "Parameters": value.get("defaults"),
            "Environment": value.get("env"),
            "Outputs": [f"{rule['glob']} ({rule['kind']})" for rule in value.get("outputs", ())],
            "Summary": value.get("summary"),
            "Needs": needs,
            "+Version": template.version,
        }
    )
    yield f"All fields: `ringrift-node settings show template/{template.name}`"
