"""A spreadsheet shows a user's text as text, in every CSV that the product writes."""

from __future__ import annotations

import csv
import io
import random
import re

import pytest

from ringrift_cluster.cli.render.csv_table import format_csv
from tests.conventions.sources import ROOT, parse_sources

PYTHON_WRITER = r"csv\.writer|DictWriter|from csv import|import csv as|\.to_csv\(|savetxt\(|text/csv|text/tab-sep"


@pytest.mark.system
def test_only_one_module_writes_csv() -> None:
    assert [path for path, _ in parse_sources(PYTHON_WRITER)] == ["ringrift_cluster/cli/render/csv_table.py"]
    scripts = (ROOT / "ringrift_cluster/dashboard").rglob("*.js")
    assert [path.name for path in scripts if re.search(r"(?i)\b[ct]sv\b", path.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize("text", ["=1+loss", "+loss", "-loss", "@loss", " =1", "\uff1d1", "-1"])
def test_text_that_starts_like_a_formula_gets_an_apostrophe(text: str) -> None:
    assert format_csv([[text]]) == f"'{text}\n"


def test_numbers_and_ordinary_text_are_unchanged() -> None:
    assert format_csv([[-1, -2.5e-07, "nan", "a-b", "loss@1", "a,b", ""]]) == '-1,-2.5e-07,nan,a-b,loss@1,"a,b",\n'


@pytest.mark.parametrize("delimiter", ",;\t")
def test_no_cell_is_a_formula_with_any_delimiter(delimiter: str) -> None:
    generator = random.Random(0)
    for _ in range(500):
        text = "".join(generator.choices('=+-@;\t\n" a1', k=6))
        rows = csv.reader(io.StringIO(format_csv([["g1", text, 1]])), delimiter=delimiter)
        assert not [cell for row in rows for cell in row if cell.lstrip().startswith(tuple("=+-@"))], text
