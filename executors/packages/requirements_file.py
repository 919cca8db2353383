"""Finds what uv does not report about a requirements file: the files that it includes, and its options."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import NamedTuple

from executors.text import files as text_files

_OPTION = re.compile(r"(--[\w-]+|-[rcif])[ =]*(.*)")
_LONG_OPTIONS = {"-r": "--requirement", "-c": "--constraint", "-i": "--index-url", "-f": "--find-links"}
_INDEX_OPTION = re.compile(r"--(?:(?:extra-)?index-url|find-links|no-index|trusted-host|(?:no|only)-binary|pre)")


class RequirementsFile(NamedTuple):
    paths: list[Path]
    #: The options that say where packages come from.
    options: list[str]
    #: All lines, without comments and continuations.
    lines: list[str]


def read_requirements_file(path: Path) -> RequirementsFile:
    """Read a file and the files that it includes. Raises InvalidTextError and OSError."""
    result = RequirementsFile([path], [], [])
    for file in result.paths:
        text = re.sub(r"(?m)(?:^|\s)#.*", "", text_files.read(file).replace("\r\n", "\n"))
        lines = [" ".join(line.split()) for line in text.replace("\\\n", " ").splitlines() if line.strip()]
        result.lines.extend(lines)
        for match in filter(None, map(_OPTION.fullmatch, lines)):
            name, value = _LONG_OPTIONS.get(match[1], match[1]), match[2].strip("'\"")
            local_path = Path(os.path.normpath(file.parent / value))
            if name in ("--requirement", "--constraint") and "://" not in value and local_path not in result.paths:
                result.paths.append(local_path)
            elif _INDEX_OPTION.fullmatch(name):
                is_local = name == "--find-links" and local_path.exists()
                result.options.append(f"{name} {local_path if is_local else value}".strip())
    return result
