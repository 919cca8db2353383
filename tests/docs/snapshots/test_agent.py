"""Messages of the agent, its drivers and its storage that operators read in full."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from syrupy.assertion import SnapshotAssertion

from executors.agent.artifacts.object_store import StoreMisconfigured, read_credentials
from executors.agent.reconcile import plan_job_actions
from executors.agent.runner.restart_policy import RestartDenied, add_restart_count_to_error, decide_restart_delay_s
from executors.process.program_start import require_shebang_interpreter
from executors.storage.disk_errors import DiskError
from ringrift_cluster.config.ssh_addresses import parse_login
from tests.executors.agent import test_reconcile
from tests.executors.agent.runner import test_restart_policy


def message_of(error: type[Exception], call: Callable[..., object], *arguments: object) -> str:
    with pytest.raises(error) as caught:
        call(*arguments)
    return str(caught.value)


def test_reasons_for_actions(snapshot: SnapshotAssertion) -> None:
    lines = [
        f"{case}: {action.reason}"
        for case, desired, actual, capacity, _ in test_reconcile.TABLE
        for action in plan_job_actions(desired, actual, test_reconcile.NOW, capacity)
    ]
    assert "\n".join(lines) == snapshot


def test_reasons_against_a_restart(snapshot: SnapshotAssertion) -> None:
    lines = [
        f"{case}: {message_of(RestartDenied, decide_restart_delay_s, policy, failure, test_restart_policy.NOW, 0.0)}"
        for case, policy, failure, delay_s in test_restart_policy.TABLE
        if delay_s is None
    ]
    assert (
        "\n".join([*lines, add_restart_count_to_error(1, "ERROR"), add_restart_count_to_error(2, "ERROR")]) == snapshot
    )


def test_disk_errors(snapshot: SnapshotAssertion, monkeypatch: pytest.MonkeyPatch) -> None:
    names = ("ENOSPC", "EDQUOT", "EROFS", "EACCES", "EFBIG", "EMFILE", "ENFILE", "EBUSY", "EIO")
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: 1000)
        lines = [f"{name}: {DiskError(getattr(errno, name), Path('/data/file'), '')}" for name in names]
    assert "\n".join(lines) == snapshot


def test_invalid_ssh_logins(snapshot: SnapshotAssertion) -> None:
    logins = (
        "gpu-1 2222",
        "ssh -p 2222",
        "ssh -p ssh gpu-1",
        "ssh -p 2200 gpu-1:23",
        "ssh -l ann bob@gpu-1",
        "ssh -F other gpu-1",
        "gpu-1:ssh",
        "gpu-1:70000",
    )
    assert "\n".join(message_of(ValueError, parse_login, login) for login in logins) == snapshot


def test_invalid_first_lines_of_scripts(snapshot: SnapshotAssertion, tmp_path: Path) -> None:
    script, lines = tmp_path / "play", []
    script.touch(0o755)
    for text in ("#!/bin/sh\r\n", "\ufeff#!/bin/sh\n", "#!/no/such/python\n"):
        script.write_bytes(text.encode())
        lines.append(message_of(FileNotFoundError, require_shebang_interpreter, str(script), {}))
    assert "\n".join(lines).replace(str(tmp_path), "DIR") == snapshot


def test_invalid_credentials_files(snapshot: SnapshotAssertion, tmp_path: Path) -> None:
    path, lines = tmp_path / "credentials", []
    for text in ("secret", "[default]\n", '[default]\naws_access_key_id = a\naws_secret_access_key = "b"\n'):
        path.write_text(text)
        lines.append(message_of(StoreMisconfigured, read_credentials, path))
    assert "\n".join(lines).replace(str(tmp_path), "DIR") == snapshot
