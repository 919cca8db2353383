"""The `init` and `projects schema` commands, which help to write a project and need no cluster."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.core.shared_options import Json
from ringrift_cluster.cli.render.output import emit, emit_bytes
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.projects.package_suggestion import DEFAULT_PACKAGES_FILE, find_packages_file

STARTER = Path(__file__).parents[2] / "deploy" / "starter"
PROJECT_FILE, SCHEMA_FILE = "ringrift.toml", "ringrift.schema.json"


class CreatedProject(msgspec.Struct, frozen=True):
    """The result of `init`."""

    directory: str
    files: list[str]


def create_starter_project(
    directory: Annotated[Path, Argument(help="Directory of the new project. It is created if it does not exist.")],
    as_json: Json = False,
) -> None:
    """Create a small example project that learns Connect Four.

    The project needs only Python, and is a starting point for your own. Existing files are never overwritten.
    """
    directory = directory.expanduser()
    if directory.name == PROJECT_FILE:
        directory = directory.parent
    contents = {path.name: path.read_bytes() for path in sorted(STARTER.iterdir()) if path.is_file()}
    contents[SCHEMA_FILE] = _encode_project_file_json_schema()
    try:
        if packages_file := find_packages_file(directory):
            contents[PROJECT_FILE] = contents[PROJECT_FILE].replace(
                DEFAULT_PACKAGES_FILE.encode(), packages_file.encode()
            )
        new_contents = {name: data for name, data in contents.items() if not _has_contents(directory / name, data)}
        if taken := [name for name in new_contents if (directory / name).exists() or (directory / name).is_symlink()]:
            raise fail(f"{directory} already contains {', '.join(taken)}; choose a new directory.", EXIT_USAGE)
        directory.mkdir(parents=True, exist_ok=True)
        for name, content in new_contents.items():
            with write_via_draft_file(directory / name) as draft:
                draft.write_bytes(content)
    except OSError as error:
        raise fail(f"cannot create a project in {directory}: {error.strerror}.", EXIT_USAGE) from error
    emit(CreatedProject(str(directory), list(contents)), as_json, _format_created_project)


def _has_contents(path: Path, content: bytes) -> bool:
    return path.is_file() and path.read_bytes() == content


def _format_created_project(project: CreatedProject) -> Iterable[Printable]:
    yield f"created {len(project.files)} files in {project.directory}, described in README.md"
    # Lines after the first are not wrapped, so the command can be copied.
    yield f"to start training, run:\n  ringrift-node train {shlex.quote(project.directory)}"


def print_project_file_schema() -> None:
    """Print the JSON Schema of ringrift.toml.

    Save it as ringrift.schema.json, and start ringrift.toml with the line `#:schema ./ringrift.schema.json`. Editors
    with TOML schema support then check and complete the file.
    """
    emit_bytes(_encode_project_file_json_schema())


def _encode_project_file_json_schema() -> bytes:
    # Imported here because it loads slowly, and `status` loads this module when it suggests `init`.
    from ringrift_cluster.projects.manifest_schema import build_project_file_schema

    return json.dumps(build_project_file_schema(), indent=2).encode() + b"\n"
