from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.wheels import configure_air_gapped_machine


@pytest.fixture
def wheels(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    return configure_air_gapped_machine(tmp_path, monkeypatch)
