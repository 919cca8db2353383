"""Finds the modules that a project's programs import from outside the project, without running them."""

from __future__ import annotations

import ast
import posixpath
import re
import sys
import tarfile
import warnings
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

#: Matches a word of a command that may be a path or a module name.
_WORD = re.compile(r"[\w./-]+")


@dataclass
class ExternalImports:
    """The top-level names of imported modules that are neither in the project nor in the standard library."""

    required: set[str] = field(default_factory=set)
    #: The modules that are imported inside a `try` statement, so that the program may work without them.
    optional: set[str] = field(default_factory=set)


def read_project_scripts(archive: Path) -> dict[str, bytes]:
    """Return the Python and shell files of a code version by path. Raises OSError and tarfile.TarError."""
    scripts = {}
    with tarfile.open(archive, "r|gz") as tar:
        for member in tar:
            if member.isfile() and member.name.endswith((".py", ".sh")) and (file := tar.extractfile(member)):
                scripts[member.name] = file.read()
    return scripts


def find_external_imports(scripts: Mapping[str, bytes], commands: Iterable[str]) -> ExternalImports:
    """Follow the imports of the files that the commands name, and so ignore the project's tests and tools."""
    imports, visited_paths = ExternalImports(), set()
    pending = [(path, False) for command in commands for path in _list_named_scripts(scripts, command)]
    while pending:
        path, is_optional_file = pending.pop()
        if (path, is_optional_file) in visited_paths:
            continue
        visited_paths.add((path, is_optional_file))
        if path.endswith(".sh"):
            pending += [
                (named, False) for named in _list_named_scripts(scripts, scripts[path].decode(errors="replace"))
            ]
            continue
        folder = posixpath.dirname(path)
        for module, level, is_optional in _list_imports(_parse_module(scripts[path]), is_optional=is_optional_file):
            # A script can import its neighbours, and is often started with the project or `src` on its search path.
            roots = [posixpath.join(folder, *[".."] * (level - 1))] if level else [folder, "", "src"]
            own_paths = [own for root in roots for own in _list_module_files(scripts, root, module)]
            pending += [(own, is_optional) for own in own_paths]
            name = module.partition(".")[0]
            if not level and not own_paths and name not in sys.stdlib_module_names:
                (imports.optional if is_optional else imports.required).add(name)
    return imports


def _list_named_scripts(scripts: Mapping[str, bytes], command: str) -> Iterator[str]:
    """Yield the files that a command names as a path or, as with `python -m`, as a module."""
    for word in _WORD.findall(command.replace("{tree}/", "")):
        if posixpath.normpath(word) in scripts:
            yield posixpath.normpath(word)
    for module in re.findall(r"(?<!\S)-m\s+([\w.]+)", command):
        for root in ("", "src"):
            yield from _list_module_files(scripts, root, f"{module}.__main__")


def _list_module_files(scripts: Mapping[str, bytes], root: str, module: str) -> list[str]:
    """Return the files in the directory `root` that an import of a dotted name runs."""
    parts = module.split(".")
    stems = [posixpath.join(root, *parts[:length]) for length in range(1, len(parts) + 1)]
    paths = [posixpath.normpath(f"{stem}{suffix}") for stem in stems for suffix in (".py", "/__init__.py")]
    return [path for path in paths if path in scripts]


def _parse_module(source: bytes) -> ast.AST:
    try:
        with warnings.catch_warnings(action="ignore"):
            return ast.parse(source)
    except (SyntaxError, ValueError):  # The file may be written for a newer Python.
        return ast.Module([], [])


def _list_imports(node: ast.AST, *, is_optional: bool) -> Iterator[tuple[str, int, bool]]:
    """Yield each imported dotted name, its number of leading dots, and whether the import is optional."""
    if isinstance(node, ast.Import):
        yield from ((alias.name, 0, is_optional) for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        prefix = f"{node.module}." if node.module else ""
        yield from ((prefix + alias.name, node.level, is_optional) for alias in node.names)
    elif not isinstance(node, ast.expr):
        is_for_type_checker = isinstance(node, ast.If) and ast.unparse(node.test).endswith("TYPE_CHECKING")
        has_handler = isinstance(node, ast.Try) and bool(node.handlers)
        for child in () if is_for_type_checker else ast.iter_child_nodes(node):
            yield from _list_imports(child, is_optional=is_optional or has_handler)
