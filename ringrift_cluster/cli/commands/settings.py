"""Commands for the settings of the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import msgspec

from executors.text import files as text_files
from ringrift_cluster.cli.core.checks import settled_feature_level
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliCall, fail, name_and_value, read_text
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client, Conflict, NotFound
from ringrift_cluster.compat.cli_names import standard_setting, stored_setting
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.settings import SettingView
from statemachine.errors import UNDECODABLE
from statemachine.replica import Consistency
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template

app = Group(
    help="""Settings of the cluster, the same on all nodes.

    `settings change config/hex8_2p weight=20` has a game config played more or less, `enabled=false` no more.
    """
)

By = Annotated[str, Option(envvar=["SUDO_USER", "USER"], help="Who changes it, for people.")]


@app.command("list")
def listing(call: CliCall) -> None:
    """List all cluster settings."""
    cells = {"setting": lambda row: standard_setting(row.name), "value": lambda row: bytes(row.value).decode()}
    call.emit_list(call.client.settings(), "setting version by value", cells)


@app.command("show")
def show(
    call: CliCall,
    name: Annotated[str | None, Argument(help="One setting; all of them when left out.", names="setting")] = None,
) -> None:
    """Show a cluster setting."""
    if name is None:
        listing(call)
    else:
        call.emit(call.client.setting(stored_setting(name)), _setting_text)


def _setting_text(value: SettingView) -> Iterable[Printable]:
    yield f"# {standard_setting(value.name)}, version {value.version}{f' by {value.by}' if value.by else ''}"
    yield msgspec.json.format(bytes(value.value).decode(), indent=2)


@app.command("set")
def set_(
    call: CliCall,
    name: Annotated[
        str,
        Argument(
            help="Such as timing, limits or template/NAME; `settings list` shows them all.",
            names="setting",
        ),
    ],
    value: Annotated[str, Argument(help="JSON, @FILE, or - for stdin.")],
    expected_version: Annotated[int, Option(help="Change it only if it has this version; -1: any.")] = -1,
    by: By = "cli",
) -> None:
    """Replace a cluster setting. Fields that are left out get their defaults."""
    text = read_text(value)
    if text.startswith("# "):
        text = text.partition("\n")[2]  # the heading that `settings list` prints
    try:
        text_files.parse_json(text)
        encoded = msgspec.Raw(msgspec.json.encode(msgspec.json.decode(text)))
    except (text_files.BadText, *UNDECODABLE) as error:
        raise fail(f"the value is not JSON: {error}.", EXIT_USAGE) from error
    done = call.client.change_setting(stored_setting(name), encoded, expected_version=expected_version, by=by)
    call.emit(done, outcome_line(f"{name} is set"))


@app.command("change")
def change(
    call: CliCall,
    name: Annotated[str, Argument(help="A setting, such as timing or config/hex8_2p.", names="setting")],
    fields: Annotated[list[str], Argument(help="FIELD=VALUE, such as weight=20 or enabled=false.")],
    by: By = "cli",
) -> None:
    """Change fields of a setting, and leave the others as they are."""
    old = call.client.setting(stored_setting(name), View(consistency=Consistency.LINEARIZABLE))
    value = msgspec.json.decode(bytes(old.value))
    for text in fields:
        path, new = name_and_value(text, "the field")
        asked = setting_fields.template_asked(path, value)
        template = _template(call.client, asked) if asked else None
        if template is not None and (why := setting_fields.unread(path, asked, template)):
            raise fail(f"{why}. For a program that reads spec.json itself use `settings set`.", EXIT_USAGE)
        try:
            setting_fields.change_field(name, value, path, new)
        except ValueError as error:
            raise fail(f"{error}.", EXIT_USAGE) from error
    done = call.client.change_setting(old.name, value, expected_version=old.version, by=by)
    call.emit(done, outcome_line(f"{name} is changed: {', '.join(fields)}"))


@app.command("remove")
def remove(
    call: CliCall,
    name: Annotated[str, Argument(help="A setting controller/NAME.", names="setting")],
    by: By = "cli",
) -> None:
    """Remove the setting of a controller.

    The controller then runs with its defaults.
    """
    call.emit(call.client.remove_setting(stored_setting(name), by=by), outcome_line(f"{name} is removed"))


def _template(client: Client, name: str) -> Template | None:
    """A template; None when there is none that is good, of which the cluster says what is wrong."""
    try:
        found = settings_codec.decode("template/x", bytes(client.setting(f"template/{name}").value).decode())
    except (NotFound, ValueError):
        return None
    assert isinstance(found, Template)  # the group says so
    return found


class Seeded(msgspec.Struct, frozen=True):
    """Which settings of a profile were created, and which existed already."""

    profile: str
    made: list[str]
    kept: list[str]


@app.command("seed")
def seed(
    call: CliCall,
    profile: Annotated[settings_profiles.Profile, Argument(help="fleet: GPU machines; demo: two cores.")],
) -> None:
    """Create the first settings of a new cluster. Existing ones are not changed."""
    made: list[str] = []
    kept: list[str] = []
    level = settled_feature_level(call.client)
    for name, value in settings_profiles.settings(profile, level).items():
        encoded = msgspec.Raw(settings_codec.encode(value).encode())
        try:
            call.client.change_setting(name, encoded, expected_version=0, by="bootstrap")
        except Conflict:
            kept.append(name)
        else:
            made.append(name)
    call.emit(Seeded(str(profile), made, kept), _seeded_lines)


def _seeded_lines(value: Seeded) -> Iterable[Printable]:
    yield f"{len(value.made)} settings of profile {value.profile} made" + (
        f", {len(value.kept)} existed and were left as they are" if value.kept else ""
    )
