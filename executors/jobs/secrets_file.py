"""Reads the file of secrets that a node passes to its jobs. It has NAME=value lines, like a .env file.

Error messages never quote a line, because the values are secret.
"""

from __future__ import annotations

import io
import re
from pathlib import Path

from dotenv.parser import parse_stream

from executors.jobs.job_secrets import remember_secrets
from executors.text import files as text_files
from executors.text.files import InvalidTextError
from executors.text.secret_masks import find_secrets

#: Maximum file size. The operating system limits one environment variable to twice this size.
MAX_BYTES = 64 * 1024

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
#: Matches the typographic quotes that word processors substitute for ASCII quotes.
_QUOTED = re.compile(r"[“”„](.*)[“”]|[‘’‚](.*)[‘’]", re.DOTALL)  # noqa: RUF001


def read_secrets_file(path: Path) -> dict[str, str]:
    """Return the variables in a secrets file, whose values this process masks from now on.

    Raises InvalidTextError if the file is invalid or other users can read it.
    """
    try:
        with path.open("rb") as file:
            mode, data = path.stat().st_mode, file.read(MAX_BYTES + 1)
        if mode & 0o077:
            raise InvalidTextError(f"other users can read the file (mode {mode & 0o777:o}); run chmod 600 on it")
        if len(data) > MAX_BYTES:
            raise InvalidTextError(f"the file exceeds the limit of {MAX_BYTES} bytes")
        variables = parse_secret_variables(text_files.decode_text(data))
    except (InvalidTextError, OSError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise InvalidTextError(f"program_env_file {path}: {reason}") from None
    remember_secrets(find_secrets(variables, are_all_secret=True))
    return variables


def parse_secret_variables(text: str) -> dict[str, str]:
    """Parse NAME=value lines into a dictionary. Raises InvalidTextError."""
    variables: dict[str, str] = {}
    for line in parse_stream(io.StringIO(text)):
        location = f"line {line.original.line}"
        if line.error or (line.key is not None and (line.value is None or not _NAME.fullmatch(line.key))):
            raise InvalidTextError(f"{location} is not of the form NAME=value")
        if line.key is None or line.value is None:
            continue  # A comment or a blank line.
        if line.key.startswith("RINGRIFT_") or line.key == "CUDA_VISIBLE_DEVICES":
            raise InvalidTextError(f"{location} sets {line.key}, which the node sets for each job; remove the line")
        if "\0" in line.value:
            raise InvalidTextError(f"{location} contains a NUL byte, which is not allowed in an environment variable")
        quoted = _QUOTED.fullmatch(line.value)
        variables[line.key] = (quoted[1] or quoted[2] or "") if quoted else line.value
    return variables


def describe_secrets_file_error(path: Path | None) -> str:
    """Return the reason that the secrets file is unusable, or "" if it is valid or `path` is None."""
    try:
        if path is not None:
            read_secrets_file(path)
    except InvalidTextError as error:
        return str(error)
    return ""
