"""Warns about the projects of a local run that need Python packages which a newly installed node lacks."""

from __future__ import annotations

import importlib.metadata
import json
import re
import shlex
import sys
import tarfile
from collections.abc import Collection, Iterable, Iterator, Mapping
from importlib.metadata import Distribution
from pathlib import Path

from executors.engines.learner_parameters import find_program
from executors.storage.store import BlobStore
from ringrift_cluster.extensions.ssh_fleet.project_imports import (
    ExternalImports,
    find_external_imports,
    read_project_scripts,
)
from statemachine.settings.templates import Template
from statemachine.state import State

RELEASE_PACKAGE = "ringrift-cluster"
_REQUIREMENT = re.compile(r"([\w.-]+)\s*(?:\[([^\]]*)\])?")
_EXTRA_MARKER = re.compile(r"""extra\s*==\s*['"]([^'"]+)""")


def list_package_warnings(state: State, store: BlobStore, extras: str) -> Iterator[str]:
    """Yield a warning for each project whose jobs would fail on a node that is installed with `extras`."""
    for name, templates in _group_templates_by_project(state).items():
        project = state.project(name)
        version = project.find(project.selected) if project else None
        archive = store.path(version.digest) if version else None
        # A build installs packages in ways that cannot be predicted.
        if project is None or version is None or archive is None or version.build:
            continue
        try:
            scripts = read_project_scripts(archive)
        except (OSError, tarfile.TarError):
            continue  # The backup reports damaged files.
        commands = [" ".join(command) for template in templates for command in (template.argv, template.result)]
        python = next((template.defaults["python"] for template in templates if "python" in template.defaults), "")
        imports = find_external_imports(scripts, commands)
        if warning := build_package_warning(name, project.checkout, imports, python, extras):
            yield warning


def _group_templates_by_project(state: State) -> dict[str, list[Template]]:
    groups: dict[str, list[Template]] = {}
    stages = (stage for config in state.stored_configs.values() if config.enabled for stage in config.stages.values())
    for template in filter(None, (state.template(stage.template) for stage in stages)):
        if template.project and not find_program(template.argv):
            groups.setdefault(template.project, []).append(template)
    return groups


def build_package_warning(project: str, checkout: str, imports: ExternalImports, python: str, extras: str) -> str:
    """Return a warning with a [build] table, or an empty string. `python` is the project's own interpreter, if any."""
    search_path = list(map(str, Path(python).parent.parent.glob("lib/python3*/site-packages"))) if python else sys.path
    packages = _find_packages_of_modules(imports.required | imports.optional, search_path)
    if python:
        problem = f"runs {python}, which is not uploaded. Its jobs will fail on each machine without that interpreter"
    else:
        required_names = _find_packages_of_modules(imports.required, search_path).keys()
        missing_names = sorted(required_names - list_node_packages(extras.split(",")))
        if not missing_names:
            return ""
        problem = f"imports {', '.join(missing_names)}, which the machines will not have, so its jobs will fail"
    # The new environment is empty, so it also needs the packages that the node has.
    requirements = {name: _format_requirement(name, package) for name, package in sorted(packages.items())}
    commands = ["python3 -m venv .venv"]
    if installable := list(filter(None, requirements.values())):
        commands.append(shlex.join([".venv/bin/pip", "install", *installable]))
    lines = [
        f"the project {project} {problem}. Add this table to {Path(checkout, 'ringrift.toml')}:",
        "",
        "    [build]",
        f"    run = {json.dumps(commands)}",
        "",
    ]
    if local_names := [name for name, requirement in requirements.items() if not requirement]:
        lines.append(f"Also copy the code of {', '.join(local_names)} into the project, because no index has it.")
    lines.append(f"Then run `ringrift-node projects update {shlex.quote(checkout)}` when this command has finished.")
    return "\n".join(lines)


def _normalize_name(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name.strip()).lower()


def _find_packages_of_modules(modules: Collection[str], search_path: list[str]) -> dict[str, Distribution]:
    """Return the installed packages that contain the top-level modules, by name."""
    packages: dict[str, Distribution] = {}
    for package in importlib.metadata.distributions(path=search_path) if modules else ():
        names = (package.read_text("top_level.txt") or "").split()
        # `Distribution.files` would take seconds for a package such as torch.
        names += re.findall(r"(?m)^(\w+)[/.]", package.read_text("RECORD") or "")
        if not set(names).isdisjoint(modules):
            packages.setdefault(_normalize_name(package.name), package)
    return packages


def _format_requirement(name: str, package: Distribution) -> str:
    """Return the argument with which pip installs the same version, or an empty string for local code."""
    origin: Mapping[str, Mapping[str, str]] = json.loads(package.read_text("direct_url.json") or "{}")
    is_from_conda = (package.read_text("INSTALLER") or "").strip() == "conda"
    # A URL is not printed, because it may contain a password.
    if name == RELEASE_PACKAGE or (origin.keys() & {"dir_info", "vcs_info"} and not is_from_conda):
        return ""
    # The index does not have local versions, such as the +cpu of torch.
    return f"{name}=={package.version.partition('+')[0]}"


def list_node_packages(extras: Iterable[str]) -> set[str]:
    """Return the names of the packages that the release installs on a node, including indirect dependencies."""
    pending = [(RELEASE_PACKAGE, _normalize_name(extra)) for extra in ("", *extras)]
    visited: set[tuple[str, str]] = set()
    while pending:
        name, extra = pending.pop()
        if (name, extra) in visited:
            continue
        visited.add((name, extra))
        try:
            requirements = importlib.metadata.requires(name) or []
        except importlib.metadata.PackageNotFoundError:
            continue
        for requirement in requirements:
            marker, match = _EXTRA_MARKER.search(requirement), _REQUIREMENT.match(requirement)
            if match and (_normalize_name(marker[1]) if marker else "") == extra:
                required_extras = ["", *(match[2] or "").split(",")]
                pending += [(_normalize_name(match[1]), _normalize_name(other)) for other in required_extras]
    return {name for name, _ in visited}
