"""Creates the copy of `ringrift.toml` that a code version contains.

Every node that runs a project gets its code, but a node may have only the `env` values of its own jobs.
"""

from __future__ import annotations

import json
from pathlib import Path

from executors.storage.durable_files import sha256_of
from ringrift_cluster.projects.manifest import read_manifest_tables


def read_manifest_without_env(file: Path) -> bytes:
    """Return a manifest without the `env` of its stages, or unchanged if it has none. Raises BadProject and OSError."""
    tables = read_manifest_tables(file)
    stages_with_env = [table for table in tables.values() if isinstance(table, dict) and "env" in table]
    if not stages_with_env:
        return file.read_bytes()
    for table in stages_with_env:
        del table["env"]
    # The hash makes a change of `env` a new code version, like any other change of the file.
    header = f"# A copy without `env`. The SHA-256 of the original starts with {sha256_of(file)[:16]}.\n"
    return "".join(
        [header, *(f"{format_toml(key)} = {format_toml(value)}\n" for key, value in tables.items())]
    ).encode()


def format_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{format_toml(key)} = {format_toml(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(format_toml, value)) + "]"
    if isinstance(value, str | bool):
        return json.dumps(value, ensure_ascii=False).replace("\x7f", r"\u007f")
    return str(value)
