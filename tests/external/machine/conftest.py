"""One image for the run, and a new guest for each module."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.external.machine.guest import Guest, run_guest
from tests.external.machine.image import build_image


@pytest.fixture(scope="session")
def image() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="ringrift-image-") as directory:
        yield build_image(Path(directory))


@pytest.fixture(scope="module")
def guest(image: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guest]:
    with run_guest(image, tmp_path_factory.mktemp("guest")) as guest:
        yield guest
