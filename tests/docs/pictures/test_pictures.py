"""The files in docs/images come from `make pictures` or from a benchmark, and the manual uses all of them."""

from __future__ import annotations

import re

from tests.docs.pictures.catalog import IMAGES, MAX_FILE_BYTES, PICTURES, ROOT

#: The images that a benchmark draws. The benchmark page gives their commands.
CHARTS = ("real-fleet", "training-time")


def test_the_files_are_the_pictures_of_the_catalog() -> None:
    assert {path.name for path in IMAGES.iterdir()} == {f"{name}.png" for name in (*PICTURES, *CHARTS)}


def test_the_pages_show_every_picture_and_no_other_file() -> None:
    shown_files = {
        (page.parent / target).resolve()
        for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"))
        for target in re.findall(r"!\[[^\]]+\]\(([^)\s]+)\)", page.read_text())
    }
    assert shown_files == {IMAGES / f"{name}.png" for name in (*PICTURES, *CHARTS)}


def test_every_file_is_small() -> None:
    assert [path.name for path in IMAGES.iterdir() if path.stat().st_size > MAX_FILE_BYTES] == []
