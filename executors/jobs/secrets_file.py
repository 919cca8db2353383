"""Reads the file with the secrets that programs of a node need: lines NAME=value, as in the .env file of a project.

No error quotes a line, since a value is a secret.
"""

from __future__ import annotations

import io
import re
from pathlib import Path

from dotenv.parser import parse_stream

from executors.text import files as text_files
from executors.text.files import BadText

#: a variable of a process has at most twice as much
MAX_BYTES = 64 * 1024

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
#: quotes that word processors write in place of ASCII ones
_QUOTED = re.compile(r"[“”„](.*)[“”]|[‘’‚](.*)[‘’]", re.DOTALL)  # noqa: RUF001


def read(path: Path) -> dict[str, str]:
    """The variables in a file. Raises BadText, also when other users can read it."""
    try:
        with path.open("rb") as file:
            mode, data = path.stat().st_mode, file.read(MAX_BYTES + 1)
        if mode & 0o077:
            raise BadText(f"other users can read it (mode {mode & 0o777:o}); run chmod 600 on it")
        if len(data) > MAX_BYTES:
            raise BadText(f"it has more than {MAX_BYTES} bytes")
        return parse(text_files.decode(data))
    except (BadText, OSError) as error:
        said = error.strerror if isinstance(error, OSError) else error
        raise BadText(f"program_env_file {path}: {said}") from None


def parse(text: str) -> dict[str, str]:
    """The variables by their names. Raises BadText."""
    found: dict[str, str] = {}
    for line in parse_stream(io.StringIO(text)):
        place = f"line {line.original.line}"
        if line.error or (line.key is not None and (line.value is None or not _NAME.fullmatch(line.key))):
            raise BadText(f"{place} is not of the form NAME=value")
        if line.key is None or line.value is None:
            continue  # a comment, or nothing
        if line.key.startswith("RINGRIFT_") or line.key == "CUDA_VISIBLE_DEVICES":
            raise BadText(f"{place} sets {line.key}, which the node sets for each job; take the line out")
        if "\0" in line.value:
            raise BadText(f"{place} has a zero byte, which no variable can have")
        quoted = _QUOTED.fullmatch(line.value)
        found[line.key] = (quoted[1] or quoted[2] or "") if quoted else line.value
    return found


def complaint(path: Path | None) -> str:
    """Why the file cannot be used; empty when it can, or when there is none."""
    try:
        if path is not None:
            read(path)
    except BadText as error:
        return str(error)
    return ""
