"""The places that docs/internals/architecture.md names exist, and a name in the source means one thing."""

import ast
import re
from collections import defaultdict
from importlib import import_module
from pathlib import Path

import pytest

from ringrift_cluster import compat

ROOT = Path(__file__).resolve().parents[1]
PAGE = (ROOT / "docs" / "internals" / "architecture.md").read_text(encoding="utf-8")
STEPS = re.findall(r"^\| (\d+) \|.*\| `([\w/]+\.py)::([\w.]+)` \|$", PAGE, flags=re.MULTILINE)


def defined(body, names):
    """Whether nested definitions of these names are in the body of a module."""
    for node in body:
        if getattr(node, "name", None) == names[0]:
            return len(names) == 1 or defined(node.body, names[1:])
    return False


@pytest.mark.parametrize(("step", "file", "name"), STEPS, ids=lambda part: part)
def test_each_step_of_a_work_item_is_where_the_page_says(step, file, name):
    assert defined(ast.parse((ROOT / file).read_text(encoding="utf-8")).body, name.split("."))


def test_the_page_names_twelve_steps_and_only_places_that_exist():
    assert [int(step) for step, _, _ in STEPS] == [*range(1, 13)]
    named = re.findall(r"`((?:statemachine|executors|ringrift_cluster)/[\w/.]*)(?:::[\w.]+)?`", PAGE)
    assert [path for path in named if not (ROOT / path).exists()] == []


def test_the_list_of_what_exists_for_old_clients_names_only_places_that_exist():
    text = str(compat.__doc__)
    files = re.findall(r"`((?:statemachine|executors|ringrift_cluster)/[\w/.]*)`", text)
    names = re.findall(r"`(\w+)(?:\.(\w+))?` \|", text.partition("Elsewhere")[0])
    assert len(files) >= 8
    assert len(names) >= 6
    assert [path for path in files if not (ROOT / path).exists()] == []
    for module, name in names:
        assert hasattr(import_module(f"ringrift_cluster.compat.{module}"), name or "__doc__")


PACKAGES = [*ROOT.glob("executors/**/__init__.py"), *ROOT.glob("ringrift_cluster/**/__init__.py")]


@pytest.mark.parametrize("file", PACKAGES, ids=lambda file: str(file.parent.relative_to(ROOT)))
def test_a_package_lists_only_modules_that_it_has(file):
    text = ast.get_docstring(ast.parse(file.read_text(encoding="utf-8"))) or ""
    listed = re.findall(r"(?:^|  )([a-z_]+)  +(?=\S)", text, re.MULTILINE)
    assert [name for name in listed if not [*file.parent.glob(f"{name}*")]] == []


#: both classes of each were released under this name, or mean the same on the two sides of a connection
SHARED_NAMES = {
    *("Job", "Made", "Model", "Outcome", "Schedule", "State", "Window"),
    *("OutcomeUnknown", "Refused", "WrongDigest"),
}


def test_a_class_name_has_one_meaning():
    files = [
        file for package in ("statemachine", "executors", "ringrift_cluster") for file in (ROOT / package).rglob("*.py")
    ]
    places = defaultdict(list)
    for file in files:
        for name in re.findall(r"^class ([A-Z]\w*)", file.read_text(encoding="utf-8"), re.MULTILINE):
            places[name].append(str(file.relative_to(ROOT)))
    shared = {name: found for name, found in places.items() if len(found) > 1}
    assert {name: found for name, found in shared.items() if name not in SHARED_NAMES or len(found) > 2} == {}
    assert shared.keys() == SHARED_NAMES
