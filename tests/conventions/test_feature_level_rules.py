"""Every rule of a feature level is declared once, in statemachine/feature_levels.py, and is used by its name."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from statemachine import feature_levels
from tests.conventions.sources import ROOT, parse_sources

TABLE = Path(feature_levels.__file__).resolve()
#: The constants of the table that are not rules.
BOUNDS = frozenset({"SUPPORTED_FEATURE_LEVEL", "MINIMUM_FEATURE_LEVEL", "NEWEST", "BASE_LEVEL"})
RULES = {name: level for name, level in vars(feature_levels).items() if name.isupper() and name not in BOUNDS}
OLD_RULES = {name for name, level in RULES.items() if level <= feature_levels.MINIMUM_FEATURE_LEVEL}
#: Matches the names of variables, attributes and functions whose value is a feature level, or a table of them.
LEVEL_NAME = re.compile(r"(.*_)?levels?", re.IGNORECASE)
#: The functions that take a feature level.
LEVEL_FUNCTIONS = frozenset({"supports", "SinceLevel", "format_feature_level_requirement"})
#: These functions ask which stored data predates a rule, and not whether the rule applies now.
HISTORY_FUNCTIONS = frozenset({"was_created_with", "find_upgrade_to"})
#: Names that match `LEVEL_NAME` but have another meaning.
OTHER_LEVELS = re.compile(r"(.*_)?(compression|gzip|log|significance)_level", re.IGNORECASE)


def parse_users_of_levels() -> Iterator[tuple[str, ast.Module]]:
    """Yield the files that can contain a name of `LEVEL_NAME` or `LEVEL_FUNCTIONS`, except for the table itself."""
    return ((path, tree) for path, tree in parse_sources(containing="(?i)level|supports") if ROOT / path != TABLE)


def name_of(node: ast.AST) -> str:
    """Return the last name of a variable, an attribute or a called function, or "" for any other expression."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
        case ast.Call(func=inner) | ast.NamedExpr(target=inner):
            return name_of(inner)
    return ""


def is_level(node: ast.AST) -> bool:
    name = name_of(node)
    return bool(LEVEL_NAME.fullmatch(name)) and not OTHER_LEVELS.fullmatch(name)


def has_integer(node: ast.AST) -> bool:
    """Return whether an expression is an integer literal, or a literal collection that contains one."""
    match node:
        case ast.Constant(value=value):
            return type(value) is int
        case ast.Tuple(elts=elements) | ast.List(elts=elements) | ast.Set(elts=elements) | ast.Dict(values=elements):
            return any(map(has_integer, elements))
    return False


def uses_unnamed_level(node: ast.AST) -> bool:
    """Return whether a node uses a number as a feature level, or declares a level constant of its own."""
    match node:
        case ast.Compare(left=left, comparators=others):
            operands = [left, *others]
            return any(map(is_level, operands)) and any(map(has_integer, operands))
        case ast.Call(args=arguments) if name_of(node) in ("min", "max"):
            return any(map(is_level, arguments)) and any(map(has_integer, arguments))
        case ast.Call(args=arguments) if name_of(node) in LEVEL_FUNCTIONS:
            return any(map(has_integer, arguments))
        case ast.Assign(targets=[target], value=value) | ast.AnnAssign(target=target, value=ast.expr() as value):
            if is_level(target) and name_of(target).isupper() and name_of(value) in RULES:
                return True
            targets = target.elts if isinstance(target, ast.Tuple) else [target]
            return any(map(is_level, targets)) and has_integer(value)
    return False


def find_unnamed_levels(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.expr | ast.stmt) and uses_unnamed_level(node):
            yield f"{node.lineno}: {ast.unparse(node)}"


@pytest.mark.system
def test_the_source_names_a_rule_instead_of_a_level():
    findings = [f"{path}:{finding}" for path, tree in parse_users_of_levels() for finding in find_unnamed_levels(tree)]
    assert findings == [], "declare a rule in statemachine/feature_levels.py, and use its constant"


@pytest.mark.parametrize(
    "code",
    [
        "txn.cluster.feature_level >= 4",
        "2 > level",
        "(level := read()) in (1, 2)",
        "self._level < 3",
        "max(client.feature_level().level, 2)",
        "cluster.supports(4)",
        "color: Annotated[str, SinceLevel(5)]",
        "LEVEL = 3",
        "KILLS_LEVEL, KILLS = 3, 3",
        "GANG_LEVEL = GANGS",
        "TABLE_LEVELS: dict[str, int] = {'prices': 4}",
        "required_level = 2",
    ],
)
def test_an_unnamed_level_is_found(code):
    assert list(find_unnamed_levels(ast.parse(code)))


@pytest.mark.parametrize(
    "code",
    ["cluster.supports(GANGS)", "level >= GANGS", "max(level + 1, GANGS)", "required_level = GANGS", "LOG_LEVEL = 1"],
)
def test_a_named_rule_is_accepted(code):
    assert not list(find_unnamed_levels(ast.parse(code)))


@pytest.mark.system
def test_every_rule_is_used():
    used_names = {name_of(node) for _, tree in parse_users_of_levels() for node in ast.walk(tree)}
    assert RULES.keys() - used_names == set()


def find_uses_of_old_rules(tree: ast.AST) -> Iterator[str]:
    """Yield the uses of rules that every running cluster has, except as arguments of `HISTORY_FUNCTIONS`."""
    nodes = list(ast.walk(tree))
    imports = (node for node in nodes if isinstance(node, ast.ImportFrom) and node.module == feature_levels.__name__)
    local_names = {alias.asname or alias.name for node in imports for alias in node.names if alias.name in OLD_RULES}
    calls = (node for node in nodes if isinstance(node, ast.Call) and name_of(node) in HISTORY_FUNCTIONS)
    permitted_nodes = {argument for call in calls for argument in call.args}
    for node in nodes:
        is_imported_rule = isinstance(node, ast.Name) and node.id in local_names
        is_qualified_rule = (
            isinstance(node, ast.Attribute) and name_of(node.value) == "feature_levels" and node.attr in OLD_RULES
        )
        if (is_imported_rule or is_qualified_rule) and node not in permitted_nodes:
            yield f"{node.lineno}: {name_of(node)}"


def test_only_the_state_machine_uses_the_rules_that_every_running_cluster_has():
    sources = parse_sources(containing="feature_levels", packages=("executors", "ringrift_cluster"))
    findings = [f"{path}:{finding}" for path, tree in sources for finding in find_uses_of_old_rules(tree)]
    assert findings == [], "no cluster operates below MINIMUM_FEATURE_LEVEL; delete the check and its dead branch"


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ("from statemachine.feature_levels import GANGS; cluster.supports(GANGS)", True),
        ("from statemachine.feature_levels import LATE_JOBS as RULE; level < RULE", True),
        ("from statemachine import feature_levels; build(feature_levels.GANGS)", True),
        ("from statemachine.feature_levels import GANGS; cluster.was_created_with(GANGS)", False),
        ("from statemachine.feature_levels import GANGS; state.find_upgrade_to(GANGS)", False),
        ("from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL; level < MINIMUM_FEATURE_LEVEL", False),
        ("from statemachine.feature_levels import NODE_KEYS; cluster.supports(NODE_KEYS)", False),
        ("PILOTS = 3; print(PILOTS)", False),
    ],
)
def test_a_use_of_an_old_rule_is_found(code, is_found):
    assert bool(list(find_uses_of_old_rules(ast.parse(code)))) is is_found


def test_every_rule_has_a_comment_and_is_listed_under_its_level():
    heading_level, previous_line, listed = None, "", {}
    for line in TABLE.read_text().splitlines():
        name = line.partition(" = ")[0]
        if heading := re.fullmatch(r"# Level (\d+)", line):
            heading_level = int(heading[1])
        elif name in RULES:
            assert previous_line.startswith("#: "), name
            listed[name] = heading_level
        previous_line = line
    assert listed == RULES
    assert max(RULES.values()) <= feature_levels.SUPPORTED_FEATURE_LEVEL
