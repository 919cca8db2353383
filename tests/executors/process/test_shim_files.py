"""The files through which a shim and the node process communicate."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.process import shim_files
from tests.executors.process.kept_shims import Keep

pytestmark = pytest.mark.system


def test_the_lease_file_keeps_its_value_when_it_cannot_be_read(tmp_path: Path) -> None:
    assert shim_files.read_lease(str(tmp_path), 12.5) == 12.5
    (tmp_path / "lease").write_text("nonsense")
    assert shim_files.read_lease(str(tmp_path), 12.5) == 12.5
    shim_files.write_lease(str(tmp_path), 99.25)
    assert shim_files.read_lease(str(tmp_path), 12.5) == 99.25


def test_nobody_else_may_read_what_a_program_was_started_with(keep: Keep) -> None:
    kept = keep("print('x')")
    kept.ended()
    for name in ("order.json", "lease", "pids.json", "exit.json"):
        assert (kept.folder / name).stat().st_mode & 0o777 == 0o600, name
