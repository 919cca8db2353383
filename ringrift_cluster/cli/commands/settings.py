"""The `settings` commands, which show and change cluster settings."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Annotated, Any

import msgspec

from executors.text import files as text_files
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs, read_text_argument
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.setting_summary import summarize_setting
from ringrift_cluster.cli.render.styles import mark_verbatim
from ringrift_cluster.cli.render.table import Cells, Printable
from ringrift_cluster.cli.render.unit_fields import format_unit_fields
from ringrift_cluster.client import Client, Conflict, NotFound
from ringrift_cluster.compat.cli_names import setting_display_name, setting_storage_key
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.config.prices import PRICE_FIELDS, parse_price
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.settings import SettingChanged, SettingView
from ringrift_cluster.protocol.unit_fields import (
    UnitField,
    add_units_to_unusual_numbers,
    format_setting_units,
    get_setting_type,
    list_unit_fields,
    parse_units,
)
from ringrift_cluster.protocol.wire import decode_response
from statemachine.cluster.tombstones import SEED_AUTHOR
from statemachine.errors import UNDECODABLE
from statemachine.replica import Consistency
from statemachine.settings import Machine
from statemachine.settings import codec as settings_codec
from statemachine.settings.automatic_sizes import FIXED_SIZES, fix_sizes, list_sizes_of_paths
from statemachine.settings.search_depth import fix_depth
from statemachine.settings.templates import Template

app = Group(
    help="""Show and change cluster settings, which apply to all nodes.

    For example, `settings change timing timeout_ms.training=8h` changes the time limit of training jobs. To change a
    config, use `configs set`, so that its other values still follow its project.
    """
)

By = Annotated[str, Option(envvar=["SUDO_USER", "USER"], help="Name to record as the author of the change.")]


@app.command("list")
def list_settings(call: CliContext) -> None:
    """List all cluster settings.

    The summary of a setting names the fields that differ from their defaults. `-o wide` adds the complete values.
    """
    cells: Cells = {
        "setting": lambda row: setting_display_name(row.name),
        "summary": lambda row: mark_verbatim(summarize_setting(row.name, bytes(row.value).decode())),
        "value": lambda row: mark_verbatim(bytes(row.value).decode()),
    }
    note = "to see all fields of a setting, run `ringrift-node settings show NAME`"
    call.emit_list(call.client.settings(), "setting +version +by summary +value", cells, note=note)


@app.command("show")
def show_setting(
    call: CliContext,
    name: Annotated[str | None, Argument(help="The setting name. Default: all settings.", names="setting")] = None,
) -> None:
    """Show a cluster setting."""
    if name is None:
        list_settings(call)
    else:
        call.emit(call.client.setting(setting_storage_key(name)), _format_setting)


def _format_setting(value: SettingView) -> Iterable[Printable]:
    yield f"# {setting_display_name(value.name)}, version {value.version}{f' by {value.by}' if value.by else ''}"
    fields = format_setting_units(value.name, msgspec.json.decode(value.value))
    yield mark_verbatim(msgspec.json.format(msgspec.json.encode(fields).decode(), indent=2))


@app.command("set")
def replace_setting(
    call: CliContext,
    name: Annotated[
        str,
        Argument(
            help="The setting name, such as timing, limits or template/NAME. See `settings list`.",
            names="setting",
        ),
    ],
    value: Annotated[str, Argument(help="JSON, @FILE, or - for stdin.")],
    expected_version: Annotated[
        int, Option(help="Replace the setting only if it has this version. -1 accepts any version.")
    ] = -1,
    by: By = "cli",
) -> None:
    """Replace a cluster setting.

    Omitted fields are reset to their defaults.
    """
    text = read_text_argument(value)
    if text.startswith("# "):
        text = text.partition("\n")[2]  # Skip the heading that `settings show` prints.
    try:
        text_files.parse_json(text)
        fields = msgspec.json.decode(text)
    except (text_files.InvalidTextError, *UNDECODABLE) as error:
        raise fail(f"the value is not valid JSON: {error}.", EXIT_USAGE) from error
    encoded = msgspec.Raw(msgspec.json.encode(fields))
    outcome = call.client.change_setting(setting_storage_key(name), encoded, expected_version=expected_version, by=by)
    kind = get_setting_type(setting_storage_key(name))
    # The node has accepted every number, so none of them is checked again.
    unit_fields = list_unit_fields(parse_units(add_units_to_unusual_numbers(fields, kind), kind), kind)
    nonzero_fields = [entry for entry in unit_fields if entry.value]
    call.emit(outcome, partial(format_changed_setting, f"{name} is set", unit_fields=nonzero_fields))


def format_changed_setting(
    confirmation: str, outcome: SettingChanged, unit_fields: Sequence[UnitField] = ()
) -> Iterable[Printable]:
    yield mark_verbatim(confirmation)
    yield from format_unit_fields(unit_fields)
    yield from (f"warning: {warning}" for warning in outcome.warnings)


@app.command("change")
def change_setting_fields(
    call: CliContext,
    name: Annotated[str, Argument(help="A setting, such as timing or config/othello.", names="setting")],
    fields: Annotated[list[str], Argument(help="FIELD=VALUE, such as weight=20 or enabled=false.")],
    by: By = "cli",
) -> None:
    """Change individual fields of a cluster setting."""
    current = _fetch_current_setting(call.client, setting_storage_key(name))
    value = msgspec.json.decode(bytes(current.value))
    assignments: dict[str, str] = {}
    for path, written_value in parse_name_value_pairs(fields, "the field").items():
        # The node respells the parameters of a config, but not the defaults of a template.
        new_value = setting_fields.normalize_job_parameter(
            value, path, written_value, partial(_read_job_template, call.client)
        )
        assignments[path] = new_value
        if current.name.startswith("machine/") and path in PRICE_FIELDS:
            value = _replace_machine_price(value, path, new_value)
            continue
        template_name = setting_fields.find_template_name_if_parameter_is_new(path, value)
        template = _read_job_template(call.client, template_name) if template_name else None
        if template is not None and (
            problem := setting_fields.explain_unused_template_parameter(path, template_name, template)
        ):
            raise fail(f"{problem}. If the program reads spec.json directly, use `settings set`.", EXIT_USAGE)
        setting_fields.copy_inherited_needs(value, path, partial(_read_job_template, call.client))
        try:
            setting_fields.reject_default_for_number(value, path, new_value, partial(_read_job_template, call.client))
            setting_fields.change_field(current.name, value, path, new_value)
        except ValueError as error:
            raise fail(f"{error}.", EXIT_USAGE) from error
        # The node sees only the sizes that differ, but assigning a size its current value must also fix it.
        fix_sizes(value, [path])
    fix_depth(value, assignments)
    kind = get_setting_type(current.name)
    assigned_prefixes = tuple(f"{path}." for path in assignments)
    unit_fields = [entry for entry in list_unit_fields(value, kind) if f"{entry.path}.".startswith(assigned_prefixes)]
    value = add_units_to_unusual_numbers(value, kind)
    outcome = call.client.change_setting(current.name, value, expected_version=current.version, by=by)
    if FIXED_SIZES in assignments and list_sizes_of_paths(assignments):
        # If the assigned list equals the stored list, the node has added the changed sizes. A second write undoes that.
        last_outcome = call.client.change_setting(
            current.name, value, expected_version=outcome.result["version"], by=by
        )
        outcome = msgspec.structs.replace(last_outcome, warnings=outcome.warnings)
    unit_paths = {entry.path for entry in unit_fields}
    other_fields = ", ".join(f"{path}={text}" for path, text in assignments.items() if path not in unit_paths)
    confirmation = f"changed {name}: {other_fields}" if other_fields else f"changed {name}"
    call.emit(outcome, partial(format_changed_setting, confirmation, unit_fields=unit_fields))


def _replace_machine_price(machine: dict[str, Any], field: str, text: str) -> dict[str, Any]:
    """Replace a machine's price, whichever field holds it."""
    try:
        price = {} if text == "null" else parse_price(field, text)
    except ValueError as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    return {name: value for name, value in machine.items() if name not in PRICE_FIELDS} | price


def _fetch_current_setting(client: Client, name: str) -> SettingView:
    """Return a setting. A node that is not in the machine inventory yet has an empty one. Raises NotFound."""
    view = View(consistency=Consistency.LINEARIZABLE)
    try:
        return client.setting(name, view)
    except NotFound:
        if not name.startswith("machine/"):
            raise
    client.peer(name.removeprefix("machine/"), view)
    return SettingView(name, msgspec.Raw(msgspec.json.encode(Machine())), 0, "", 0)


@app.command("remove")
def remove_setting(
    call: CliContext,
    name: Annotated[str, Argument(help="The setting name, in the form controller/NAME.", names="setting")],
    by: By = "cli",
) -> None:
    """Remove the setting of a controller.

    The controller then runs with its defaults.
    """
    call.confirm_write(call.client.remove_setting(setting_storage_key(name), by=by), f"{name} is removed")


def _read_job_template(client: Client, name: str) -> Template | None:
    """Return a job template, or None if it is missing or invalid. The cluster reports such errors itself."""
    try:
        return decode_response(client.setting(f"template/{name}").value, Template)
    except (NotFound, *UNDECODABLE):
        return None


class InitialSettingsResult(msgspec.Struct, frozen=True):
    """Which settings of a profile were created, and which existed already."""

    profile: str
    made: list[str]
    kept: list[str]
    #: The settings that were skipped because they have been deleted.
    deleted: list[str] = []


@app.command("seed")
def create_initial_settings(
    call: CliContext,
    profile: Annotated[
        settings_profiles.Profile, Argument(help="Use fleet for GPU machines, or demo for two CPU cores.")
    ],
    include_deleted: Annotated[
        bool, Option("--include-deleted", help="Also create the profile's configs and templates that were deleted.")
    ] = False,
) -> None:
    """Create the initial settings of a new cluster.

    Existing settings are not changed, and deleted configs and templates are not created again.
    """
    created_names: list[str] = []
    existing_names: list[str] = []
    deleted_names: list[str] = []
    # The cluster refuses a deleted name only from the author that profiles normally use.
    author = "seed" if include_deleted else SEED_AUTHOR
    for name, value in settings_profiles.build_profile_settings(profile).items():
        encoded = msgspec.Raw(settings_codec.encode(value).encode())
        try:
            call.client.change_setting(name, encoded, expected_version=0, by=author)
        except Conflict:
            names = existing_names if _has_setting(call.client, name) else deleted_names
            names.append(name)
        else:
            created_names.append(name)
    result = InitialSettingsResult(str(profile), created_names, existing_names, deleted_names)
    call.emit(result, _format_initial_settings_result)


def _has_setting(client: Client, name: str) -> bool:
    return fetch_if_exists(lambda: client.setting(name, View(consistency=Consistency.LINEARIZABLE))) is not None


def _format_initial_settings_result(value: InitialSettingsResult) -> Iterable[Printable]:
    yield f"settings created from profile {value.profile}: {len(value.made)}" + (
        f"; existing settings left unchanged: {len(value.kept)}" if value.kept else ""
    )
    if value.deleted:
        yield f"skipped because they were deleted: {', '.join(value.deleted)}; add --include-deleted to create them"
