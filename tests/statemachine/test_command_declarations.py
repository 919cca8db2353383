"""A command consists of its class and its transition. An incomplete command fails at import."""

from __future__ import annotations

import pkgutil
import re
import subprocess
import sys
from inspect import getsource, signature
from typing import Any, get_args, get_type_hints

import pytest

from statemachine import commands, feature_levels, transitions
from statemachine.commands import COMMAND_TYPES, Command
from statemachine.commands.base import BaseCommand
from statemachine.commands.origins import RowOrigin
from statemachine.commands.work import AddWork, AddWork2, CancelWork
from statemachine.machine import HANDLERS
from statemachine.transitions import check_transitions_match_commands, handles
from statemachine.types import Scope

DECLARATIONS = {"required_level": 2, "required_scope": Scope.ADMIN}

#: Source of a command in a module that `statemachine.commands` imports, as if it had been added to that module.
NEW_COMMAND = """
import importlib.machinery

original_exec_module = importlib.machinery.SourceFileLoader.exec_module

def exec_module(loader, module):
    original_exec_module(loader, module)
    if module.__name__ == "statemachine.commands.work":
        class AddWork99(module.AddWork2, frozen=True, tag="work.add.99"):
            required_level = 99
            required_scope = module.Scope.NODE
        module.AddWork99 = AddWork99

importlib.machinery.SourceFileLoader.exec_module = exec_module
from statemachine.commands.work import AddWork99
"""


def run_python(source: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, check=False)


def do_nothing(txn: Any, command: Any) -> None:
    """A transition without an effect."""


@pytest.mark.parametrize("parent", [BaseCommand, AddWork])
@pytest.mark.parametrize("omitted", DECLARATIONS)
def test_a_command_must_declare_each_class_variable_itself(parent: type, omitted: str) -> None:
    namespace = {name: value for name, value in DECLARATIONS.items() if name != omitted}
    with pytest.raises(TypeError, match=f"Incomplete.*{omitted}"):
        type(parent)("Incomplete", (parent,), namespace, frozen=True, tag="test.incomplete")


@pytest.mark.parametrize("annotated", DECLARATIONS)
def test_a_declaration_cannot_become_a_field_of_the_wire_format(annotated: str) -> None:
    namespace = {**DECLARATIONS, "__annotations__": {annotated: Any}}
    with pytest.raises(TypeError, match=f"Annotated.*{annotated}"):
        type(BaseCommand)("Annotated", (BaseCommand,), namespace, frozen=True, tag="test.annotated")


def test_a_second_transition_is_rejected_and_the_first_remains() -> None:
    first_transition = HANDLERS[CancelWork]
    with pytest.raises(TypeError, match=f"CancelWork.*{first_transition.__name__}.*do_nothing"):
        handles(CancelWork)(do_nothing)
    assert HANDLERS[CancelWork] is first_transition


def test_a_command_does_not_inherit_the_transition_of_its_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transitions, "HANDLERS", {})
    assert handles(AddWork)(do_nothing) is do_nothing
    with pytest.raises(TypeError, match="AddWork2"):
        check_transitions_match_commands([AddWork, AddWork2])


def test_a_transition_of_a_command_that_cannot_be_decoded_is_rejected() -> None:
    other_commands = set(get_args(Command)) - {CancelWork}
    with pytest.raises(TypeError, match="CancelWork"):
        check_transitions_match_commands(other_commands)


def test_every_module_of_commands_is_imported() -> None:
    modules = {module.name for module in pkgutil.iter_modules(commands.__path__, f"{commands.__name__}.")}
    assert {kind.__module__ for kind in COMMAND_TYPES} == modules - {BaseCommand.__module__, RowOrigin.__module__}


def test_the_level_of_every_command_is_a_named_rule() -> None:
    for command_type in COMMAND_TYPES:
        (rule_name,) = re.findall(r"^    required_level = (.*)$", getsource(command_type), re.MULTILINE)
        assert getattr(feature_levels, rule_name, None) == command_type.required_level, command_type


def test_every_transition_accepts_the_command_that_it_is_registered_for() -> None:
    for command_type, transition in HANDLERS.items():
        command_parameter = list(signature(transition).parameters)[1]
        assert issubclass(command_type, get_type_hints(transition)[command_parameter]), transition


def test_the_state_machine_cannot_be_imported_while_a_command_has_no_transition() -> None:
    process = run_python(NEW_COMMAND + "import statemachine.machine")
    error = process.stderr.splitlines()[-1]
    assert error.startswith("TypeError")
    assert "AddWork99" in error


@pytest.mark.system
def test_a_class_and_a_transition_are_enough_to_add_a_command() -> None:
    process = run_python(
        NEW_COMMAND
        + """
from statemachine.transitions import handles

@handles(AddWork99)
def return_work_id(txn, command):
    return command.work

from statemachine.commands import IdempotentCommand, encode_command, required_feature_level
from statemachine.entries import encode_entry
from statemachine.machine import StateMachine

command = IdempotentCommand("request-1", 1000, AddWork99("w1", "task"))
(result,) = StateMachine().apply(1, 1, encode_entry(1, 0, [encode_command(command)]))
print(required_feature_level(command), result.value)
"""
    )
    assert process.stdout.split() == ["99", "w1"], process.stderr
