"""A version of a project's code: packed here, and unpacked, built and tried as a node will do it."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from executors.jobs.project_build import BuildFailed, build, in_tree
from executors.jobs.templates import list_prefixes
from executors.storage import packed_tree
from executors.storage.durable_files import sha256_of
from executors.storage.packed_tree import BadTree
from ringrift_cluster.projects import checkout_files, packing_rules
from ringrift_cluster.projects.manifest import FILE, BadProject, Project
from ringrift_cluster.projects.stage_trials import StageResult
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template

#: what may be the name of a file or module in the words of a program
_PATH = re.compile(r"[\w./+-]+")


class PackedVersion(Struct, frozen=True):
    version: ProjectVersion
    file: Path
    #: sentences about files that were left out, and about packed files that the user may not expect
    notes: tuple[str, ...]


def pack(found: Project, place: Path) -> PackedVersion:
    """Pack the files of a project's checkout into a file in `place`. Raises BadProject."""
    packed = place / "project.tar.gz"
    try:
        files = checkout_files.find(found.checkout)
        with packed.open("wb") as file:
            packed_tree.pack(found.checkout, files.paths, file)
    except BadTree as error:
        raise BadProject(f"{error}; have git ignore it, or adopt the checkout with --in-place") from error
    except OSError as error:
        raise BadProject(f"the files of {found.checkout} cannot be packed: {error}") from error
    version = ProjectVersion(
        digest=sha256_of(packed),
        commit=files.commit,
        clean=files.clean,
        packed_at_ms=time.time_ns() // 1_000_000,
        build=found.build.commands,
        python=found.build.python_made(),
        stages=sha256_of(names)[:16] if (names := found.checkout / FILE).is_file() else "",
    )
    notes = [f"{path} is a submodule without files; `git submodule update --init` gets them" for path in files.empty]
    notes += [f"{path} is a link out of the checkout, and does not travel" for path in files.outward]
    notes += files.notices
    if files.untracked:
        notes.append(f"packed, although git does not track them: {packing_rules.some_of(files.untracked)}")
    return PackedVersion(version, packed, tuple(notes))


def unpack(found: Project, packed: PackedVersion, place: Path) -> Project:
    """The project as a node has it, below `place`: with the packed files alone, and built. Raises BadProject."""
    folder, version = place / found.checkout.name, packed.version
    try:
        make(packed.file, version, folder)
    except BadProject as error:
        raise BadProject(f"{forgotten(str(error), found.checkout, folder)}{error}") from error
    stages = tuple(replace(stage, program=in_tree(stage.program, version, folder)) for stage in found.stages)
    return replace(found, checkout=folder, stages=stages)


def make(packed: Path, version: ProjectVersion, folder: Path) -> None:
    """Unpack a version into a new folder and build it. Raises BadProject."""
    try:
        packed_tree.unpack(packed, folder)
        build(folder, version.build, folder.with_name("build.log"), os.environ)
    except (BadTree, BuildFailed, OSError) as error:
        raise BadProject(str(error)) from error
    if version.python and not os.access(folder / version.python, os.X_OK):
        raise BadProject(f"[build] leaves no program {version.python}; `python` names the Python that it makes")


def notes_on(found: Project, packed: PackedVersion) -> list[str]:
    """What people should know of a version that new jobs run."""
    notes = [f"new jobs of {found.travels} run version {packed.version.title}", *packed.notes]
    defaults = [stage.program.defaults for stage in found.stages]
    python = next((one["python"] for one in defaults if "python" in one), "")
    if python and not packed.version.python:
        notes.append(f"each node needs {python}, with which the programs run; a [build] in {FILE} can make it there")
    return notes


def explained(stages: Sequence[StageResult], found: Project, copy: Path) -> list[StageResult]:
    """The results of trials, with what a failed program misses because it did not travel, or may have misread."""
    programs = {stage.name: stage.program for stage in found.stages}

    def told(stage: StageResult) -> str:
        lists = list_prefixes(programs[stage.stage]) if stage.stage in programs else ()
        read = [f"\n{{inputs:{one}}} is a file that lists paths; {{each:{one}}} gives the paths" for one in lists]
        return "".join([forgotten(stage.problem, found.checkout, copy), stage.problem, *read])

    return [replace(stage, problem=told(stage)) if stage.problem else stage for stage in stages]


def placed(program: Template, found: Project) -> Template:
    """A template of a checkout. Where the project travels, it runs in the selected version instead."""
    if not found.travels:
        return program
    made = found.build.python_made()
    defaults = {name: value for name, value in program.defaults.items() if name != "python" or not made}
    return replace(program, tree="", project=found.travels, defaults=defaults)


def forgotten(said: str, checkout: Path, copy: Path) -> str:
    """What a failed program names that lies in the checkout and did not travel, as a line; empty when it is all there.

    It names files by paths of its own machine, and modules without their endings.
    """
    for word in _PATH.findall(said):
        for path in _ends(word.strip(".")):
            if (checkout / path).exists() and not (copy / path).exists():
                return (
                    f"{path} is in {checkout}, but does not travel: git ignores it, or it is a link out of there, or "
                    f"it looks like a secret. The line `!{path}` in {packing_rules.FILE} packs a file regardless\n"
                )
    return ""


def _ends(word: str) -> Iterator[str]:
    """The paths that a word may mean, below whatever folder it begins with."""
    parts = [part for part in word.split("/") if part not in ("", ".", "..")]
    for first in range(len(parts)):
        path = "/".join(parts[first:])
        yield path
        if "/" not in path:
            module = path.replace(".", "/")
            yield from (module, f"{module}.py")
