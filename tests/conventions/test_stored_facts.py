"""No code decides from the spelling of an ID or from the words of a message, except the package for earlier levels."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.conventions.sources import ROOT, parse_sources

#: The modules that may take an ID or a text apart.
OWNERS = ("statemachine/earlier_levels/", "statemachine/generated_ids.py")
#: The names of variables and fields that hold the ID of an item, job or test.
ID_NAME = re.compile(r"(.*_)?(work|job|gauntlet|plan|search|unique|(work|job|item|test|match)_(id|name))s?")
#: The names of variables and fields that hold a message of the cluster. The output of a program is an `error`.
MESSAGE_NAME = re.compile(r"(.*_)?(reason|note|not_ready|voided|detail|sentence|headline|remedy|fault)")
#: The first words of generated IDs.
GENERATED_PREFIX = re.compile(
    r"\^?(?:(?:selfplay|initial|training|gauntlet|watch|rating|validation|equal)-|audit/|search/)"
)
TESTING_METHODS = frozenset({"startswith", "endswith", "find", "index"})
SPLITTING_METHODS = frozenset({"removeprefix", "removesuffix", "partition", "rpartition", "split", "rsplit"})
PATTERN_METHODS = frozenset({"match", "fullmatch", "search"})
#: The expressions that look like a violation, with the reason why they are none.
ALLOWED = {
    ("executors/agent/build_runner.py", "abort_reason == _TIMED_OUT"): "a value within one function",
    (
        "ringrift_cluster/extensions/autoscaler/slurm_reasons.py",
        "_IMPOSSIBLE_REQUESTS.fullmatch(reason)",
    ): "a code of Slurm",
    ("ringrift_cluster/extensions/autoscaler/slurm_reasons.py", "_DOUBTFUL_WAITS.fullmatch(reason)"): "a code of Slurm",
    ("ringrift_cluster/extensions/learner/export_model.py", "'built-in format' in reason"): "the output of a program",
    (
        "ringrift_cluster/extensions/ssh_client/login.py",
        "'host key algorithm' in error.reason",
    ): "asyncssh has one error code for all failed key exchanges",
    ("ringrift_cluster/cli/core/context.py", "'--after' not in note"): "avoids printing a hint twice",
    ("ringrift_cluster/raft/membership.py", "response.reason == 'other_log'"): "a code of the Raft protocol",
    ("ringrift_cluster/raft/membership.py", "response.reason == 'removed'"): "a code of the Raft protocol",
}


def get_name(node: ast.AST) -> str:
    """Return the last name of a variable, a field or a key, or "" for any other expression."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(value=str(name))):
            return name
    return ""


def is_id(node: ast.AST) -> bool:
    return bool(ID_NAME.fullmatch(get_name(node)))


def is_message(node: ast.AST) -> bool:
    return bool(MESSAGE_NAME.fullmatch(get_name(node)))


def is_fixed_text(node: ast.AST) -> bool:
    """Return whether an expression is a non-empty string literal or a constant."""
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str) and bool(node.value)
    return isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Name) and node.id.isupper())


def infers_fact(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(value=subject, attr=method)) if method in TESTING_METHODS:
            return is_id(subject) or is_message(subject)
        case ast.Call(func=ast.Attribute(value=subject, attr=method)) if method in SPLITTING_METHODS:
            return is_id(subject)  # A message may be shortened for display.
        case ast.Call(func=ast.Attribute(attr=method), args=[*_, subject]) if method in PATTERN_METHODS:
            return is_id(subject) or is_message(subject)
        case ast.Compare(left=left, ops=[ast.Eq() | ast.NotEq()], comparators=[right]):
            return (is_message(left) and is_fixed_text(right)) or (is_message(right) and is_fixed_text(left))
        case ast.Compare(left=left, ops=[ast.In() | ast.NotIn()], comparators=[right]):
            return is_fixed_text(left) and is_message(right)
        case ast.JoinedStr(values=[ast.Constant(value=start), ast.FormattedValue(), *_]):
            return bool(GENERATED_PREFIX.fullmatch(start))
    return False


def find_inferred_facts(tree: ast.AST) -> Iterator[str]:
    return (ast.unparse(node) for node in ast.walk(tree) if infers_fact(node))


@pytest.mark.system
def test_python_code_reads_stored_origins_and_reason_codes():
    sources = ((path, tree) for path, tree in parse_sources() if not path.startswith(OWNERS))
    findings = {(path, expression) for path, tree in sources for expression in find_inferred_facts(tree)}
    assert findings == ALLOWED.keys(), "use statemachine.origins, statemachine.reasons or statemachine.generated_ids"


def test_the_dashboard_has_no_pattern_of_a_generated_id():
    pattern = re.compile(rf"""[/"'`(|:]{GENERATED_PREFIX.pattern}[(\\\["'`]""")
    scripts = (ROOT / "ringrift_cluster" / "dashboard").glob("*.js")
    assert [path.name for path in scripts if pattern.search(path.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize(
    "code",
    [
        "item.work.startswith(prefix)",
        "job['work'].endswith('-0')",
        "spec.gauntlet.rpartition(ROUND)",
        "PATTERN.fullmatch(file.job)",
        "re.match(pattern, work_id)",
        "item.reason == LOST_INPUT_REASON",
        "'cancelled' != test.evidence.note",
        "EXHAUSTED in end_reason",
        "peer.facts.not_ready.startswith(PREEMPTED)",
        "f'training-{key}-g{generation}'",
    ],
)
def test_an_inferred_fact_is_found(code):
    assert list(find_inferred_facts(ast.parse(code)))


@pytest.mark.parametrize(
    "code",
    [
        "item.reason.partition('\\n')",
        "item.reason == ''",
        "reason != last_reason",
        "name in state.work",
        "f'training/{key}'",
    ],
)
def test_a_stored_fact_is_accepted(code):
    assert not list(find_inferred_facts(ast.parse(code)))
