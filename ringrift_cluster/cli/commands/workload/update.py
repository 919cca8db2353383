"""The command that brings the present code of an adopted checkout to the nodes."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec.structs import replace

from ringrift_cluster.cli.commands.workload.adopt import OfProject, adopt
from ringrift_cluster.cli.commands.workload.versions import publish
from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliCall, fail
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.projects import code_versions, setting_changes
from ringrift_cluster.projects import manifest as project
from ringrift_cluster.projects.manifest import BadProject, NoProject
from statemachine.settings.projects import ProjectVersion


def update(
    call: CliCall,
    checkout: Annotated[Path, Argument(help="The checkout that was adopted; else this folder.")] = Path(),
    trial: Annotated[
        bool | None, Option("--try/--no-try", help="Run each stage once before; else only where ringrift.toml changed.")
    ] = None,
    of_project: OfProject = "",
) -> None:
    """Have new jobs run the code of a checkout as it is now. Jobs that run stay at theirs."""
    checkout = checkout.expanduser().absolute()
    try:
        with call.connect() as client, tempfile.TemporaryDirectory(prefix="ringrift-version-") as place:
            there = {row.name: row for row in client.settings().settings if row.version}
            known = setting_changes.projects(there)
            others = ", ".join(f"{name} from {one.checkout}" for name, one in known.items()) or "none"
            try:
                found = project.find(checkout, project.python_of(checkout, None))
            except NoProject as error:
                raise BadProject(f"{error}. Known projects are: {others}") from error
            name = of_project or setting_changes.project_name(there, found.checkout)
            if name not in known:
                why = f"no project was adopted from {found.checkout} (known are: {others}; --project names one)"
                if setting_changes.is_in_place(there, found.checkout):
                    why = f"{found.checkout} was adopted in place: new jobs have its files as they are then"
                raise BadProject(f"{why}; `ringrift-node workload adopt {checkout}` makes a first version")
            found = replace(found, travels=name)
            packed = code_versions.pack(found, Path(place))
            now = setting_changes.selected_version(there, name)
            changed = now is None or now.stages != packed.version.stages
            if not changed and not trial:
                if packed.version.build and trial is None and known[name].find(packed.version.digest) is None:
                    # All new work would wait if no node could build it.
                    code_versions.unpack(found, packed, Path(place))
                new = publish(client, found, packed, there)
                told = Updated(name, packed.version, new, code_versions.notes_on(found, packed))
                call.emit(told, _updated_lines)
                return
    except BadProject as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    if changed and not call.as_json:
        print_text(f"{project.FILE} has changed, so its stages are adopted again", err=True)
    adopt(
        call,
        checkout,
        config=setting_changes.configs_of(there, name) or None,
        trial=trial is not False,
        of_project=name,
    )


class Updated(msgspec.Struct, frozen=True):
    """The version that new jobs run."""

    project: str
    version: ProjectVersion
    #: whether it is another one than before
    new: bool
    notes: list[str]


def _updated_lines(value: Updated) -> Iterable[Printable]:
    if not value.new:
        yield "nothing has changed since the last version; the cluster has a copy of its code"
    yield from value.notes
