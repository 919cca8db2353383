"""Knows the secrets that a job's output can contain, which the node masks in everything that it reports or displays."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from executors.process import line_runner, log_files
from executors.text.secret_masks import Secrets, find_secrets, mask_message

_MAX_ORDER_BYTES = 1 << 20
#: Like the environment, these belong to the process. A replaced value stays, because jobs and logs still have it.
_remembered_secrets: dict[str, str] = {}


def remember_secrets(secrets: Secrets) -> None:
    """Add secrets that reach jobs, but are neither in this process's environment nor in a job's directory."""
    _remembered_secrets.update(secrets)


def list_node_secrets() -> Secrets:
    return find_secrets(os.environ) | _remembered_secrets


def list_job_secrets(folder: Path) -> Secrets:
    """Return the node's secrets, and the keys in the environment of the job or line with this directory. Blocks."""
    job_dir = folder.parent.parent if folder.parent.name == line_runner.RESULTS_DIR else folder
    with suppress(ValueError, RecursionError):  # The job can replace this file, and a job on an SSH host lacks it.
        match json.loads(log_files.read_start_of_file(str(job_dir / "order.json"), _MAX_ORDER_BYTES)):
            case {"env": dict(variables)}:
                return {**find_secrets({name: str(value) for name, value in variables.items()}), **list_node_secrets()}
    return list_node_secrets()


def mask_node_secrets(message: str) -> str:
    return mask_message(message, list_node_secrets())


def mask_job_secrets(message: str, folder: Path) -> str:
    """Blocks."""
    return mask_message(message, list_job_secrets(folder))
