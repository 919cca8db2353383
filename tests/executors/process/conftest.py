"""The fixture that starts shims and kills them after the test."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from executors.process import control as process_control
from tests.executors.process.kept_shims import BOOT, Keep, Kept


@pytest.fixture
def keep(tmp_path: Path) -> Iterator[Keep]:
    kept: list[Kept] = []

    def start(code: str, lease_s: float = 600.0, **terms: object) -> Kept:
        kept.append(Kept(tmp_path / f"job-{len(kept)}", code, lease_s, **terms))
        return kept[-1]

    yield start
    for one in kept:
        process_control.force_kill(one.identity, one.folder, BOOT)
        process_control.reap_child(one.identity.pid)
