"""Tests follow the newest feature level, unless they test the behavior before a named rule.

A number, or the level of a rule, may be the newest level when a test is written. The test would silently stay at that
level when the next one opens.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.conventions.sources import ROOT
from tests.conventions.test_feature_level_rules import RULES, name_of

LEVEL_PARAMETERS = ("level", "feature_level")
#: Parsing only the files that match keeps this check fast.
SETS_LEVEL = re.compile(r"level(=|: int|[,)'\"])|RaiseFeatureLevel\(")
#: In these files, a level is the strength of an opponent.
OTHER_MEANINGS = frozenset({"tests/bench/test_gtp_opponents.py"})


def list_parametrized_levels(names: ast.expr, cases: ast.expr) -> Iterator[ast.expr]:
    """Yield the values that the arguments of `pytest.mark.parametrize` give to the parameter `level`."""
    columns = re.findall(r"\w+", ast.unparse(names))
    if "level" not in columns:
        return
    for case in getattr(cases, "elts", ()):
        if len(columns) == 1:
            yield case
        elif isinstance(case, ast.Tuple) and len(case.elts) == len(columns):
            yield case.elts[columns.index("level")]


def list_level_values(tree: ast.Module) -> Iterator[ast.expr]:
    """Yield the arguments, defaults and test parameters that choose a feature level."""
    parameters = {"RaiseFeatureLevel": ["level"]}
    for function in tree.body:
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            parameters[function.name] = [parameter.arg for parameter in function.args.args]
    for node in ast.walk(tree):
        match node:
            case ast.Call(args=[names, cases]) if name_of(node) == "parametrize":
                yield from list_parametrized_levels(names, cases)
            case ast.Call():
                arguments = dict(zip(parameters.get(name_of(node), ()), node.args, strict=False))
                arguments.update((keyword.arg, keyword.value) for keyword in node.keywords if keyword.arg)
                yield from (value for name, value in arguments.items() if name in LEVEL_PARAMETERS)
            case ast.arguments():
                defaults = [
                    *zip(reversed(node.args), reversed(node.defaults), strict=False),
                    *zip(node.kwonlyargs, node.kw_defaults, strict=True),
                ]
                yield from (value for parameter, value in defaults if value and parameter.arg in LEVEL_PARAMETERS)


def find_fixed_levels(source: str) -> list[int]:
    """Return the lines that choose a level by a number, or by the first level of a rule."""
    values = list_level_values(ast.parse(source))
    return sorted({value.lineno for value in values if ast.unparse(value).isdigit() or name_of(value) in RULES})


def test_no_test_stays_behind_when_a_level_opens():
    findings = []
    for path in sorted((ROOT / "tests").rglob("*.py")):
        name = path.relative_to(ROOT).as_posix()
        source = path.read_text()
        if name not in OTHER_MEANINGS and SETS_LEVEL.search(source):
            findings += [f"{name}:{line}" for line in find_fixed_levels(source)]
    assert findings == [], "omit the level, or use SUPPORTED_FEATURE_LEVEL, BASE_LEVEL or RULE - 1"


@pytest.mark.parametrize(
    "code",
    [
        "given(level=6)",
        "given(level=GANGS)",
        "RaiseFeatureLevel(6)",
        "join_node('a', feature_level=6)",
        "def start(name, level=6): ...",
        "def start(*steps, level=6): ...",
        "def start(name, level): start('a', 6)",
        "pytest.mark.parametrize('level', [GANGS - 1, GANGS])",
        "pytest.mark.parametrize(('name', 'level'), [('a', 6)])",
    ],
)
def test_a_fixed_level_is_found(code):
    assert SETS_LEVEL.search(code)
    assert find_fixed_levels(code) == [1]


@pytest.mark.parametrize(
    "code",
    [
        "given(level=GANGS - 1)",
        "given(level=BASE_LEVEL)",
        "def start(count=6, level=SUPPORTED_FEATURE_LEVEL): start(6)",
        "pytest.mark.parametrize(('count', 'level'), [(6, GANGS - 1)])",
    ],
)
def test_the_newest_level_and_the_level_before_a_rule_are_accepted(code):
    assert find_fixed_levels(code) == []
