"""Writes the generated reference pages."""

from tests.docs.reference import DIRECTORY, PAGES, render

for name in PAGES:
    (DIRECTORY / name).write_text(render(name), encoding="utf-8")
