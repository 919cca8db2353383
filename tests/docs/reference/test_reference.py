"""The committed reference pages match the code, and everything that they list has a description."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

import pytest
from msgspec import Struct

from ringrift_cluster.monitoring.process_metrics import PROCESS_METRICS
from ringrift_cluster.protocol.source_comments import read_field_comments
from statemachine.settings.cluster import Timing
from tests.docs import client_methods
from tests.docs.reference import DIRECTORY, PAGES, render
from tests.docs.reference.alert_kinds import list_alert_kinds
from tests.docs.reference.markdown import MissingDescriptionError, docstring, table
from tests.docs.reference.sample_node import read_openapi_document

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="module")
def source() -> str:
    packages = ("ringrift_cluster", "statemachine", "executors")
    return "\n".join(path.read_text("utf-8") for package in packages for path in (ROOT / package).rglob("*.py"))


@pytest.mark.parametrize("name", PAGES)
def test_page_is_current(name: str) -> None:
    is_current = (DIRECTORY / name).read_text(encoding="utf-8") == render(name)
    assert is_current, f"docs/reference/{name} is stale; run make reference"


def test_generated_client_methods_are_current() -> None:
    is_current = client_methods.PATH.read_text(encoding="utf-8") == client_methods.render_client_methods()
    assert is_current, f"{client_methods.PATH.name} is stale; run make reference"


def test_a_missing_description_is_an_error() -> None:
    class Undescribed(Struct):
        size: int

    assert read_field_comments(Timing).keys() == set(Timing.__struct_fields__)
    with pytest.raises(MissingDescriptionError):
        table(("Field", "Description"), [("size", read_field_comments(Undescribed).get("size", ""))])
    with pytest.raises(MissingDescriptionError):
        docstring(Undescribed.__doc__, "Undescribed")


def test_every_type_of_the_openapi_document_is_described() -> None:
    schemas = read_openapi_document()["components"]["schemas"]
    undescribed = {name for name, schema in schemas.items() if not schema.get("description")}
    # `Consistency` is the type of a query parameter, whose description lists the values.
    assert undescribed <= {"Consistency"}


def test_every_alert_kind_is_described(source: str) -> None:
    names = [kind.name for kind in list_alert_kinds()]
    assert len(names) == len(set(names))
    assert len(re.findall(r"(?<!class )\bAlarm\(", source)) == 1, "only `render_alert` builds an alert"
    constants = re.findall(r"^(\w+) = AlertKind\(", source, flags=re.MULTILINE)
    mentions = Counter(re.findall(r"\b[A-Z_]+\b", source))
    assert [name for name in constants if mentions[name] < 2] == []


def test_every_metric_of_a_node_part_is_described(source: str) -> None:
    bodies = re.findall(
        r"( *)def \w*metrics\((?:self\) -> \w+|.*\) -> Mapping)\[str, float\]:\n((?:\1    .*\n)+)", source
    )
    assert set(re.findall(r'"([a-z]+_\w+)"[]:]', "".join(body for _, body in bodies))) == PROCESS_METRICS.keys()


def test_every_page_that_the_source_names_exists(source: str) -> None:
    pages = set(re.findall(r"\bdocs/[\w/-]+\.md", source))
    assert pages
    assert {page for page in pages if not (ROOT / page).is_file()} == set()


def test_the_navigation_lists_every_page_once() -> None:
    listed = re.findall(r"- ([\w/-]+\.md)$", (ROOT / "mkdocs.yml").read_text(), flags=re.MULTILINE)
    assert sorted(listed) == sorted(str(page.relative_to(ROOT / "docs")) for page in (ROOT / "docs").rglob("*.md"))
