"""No command accepts an option and ignores it: each option changes what the command does, or is refused."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import click
import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.command import Command
from ringrift_cluster.cli.core.option_rules import get_parameter_label
from tests.ringrift_cluster.cli.option_effects.cases import CASES, EXEMPTIONS, SAMPLES, Exemption
from tests.ringrift_cluster.cli.option_effects.cluster import open_prepared_sandbox
from tests.ringrift_cluster.cli.option_effects.sandbox import Effects, Refusal, Sandbox


def list_commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, Command]]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from list_commands(command, f"{prefix}{name} ")
        else:
            assert isinstance(command, Command)
            yield f"{prefix}{name}", command


COMMANDS = dict(list_commands(app))
#: One function implements each of these for all commands, so the quick test omits them.
SHARED_OPTIONS = ("--api", "--token-file", "--output", "--watch")


class Line(NamedTuple):
    path: str
    arguments: tuple[str, ...]
    #: Pairs of an option's label and its word on the command line.
    options: frozenset[tuple[str, str]]
    delivers_writes: bool

    @property
    def labels(self) -> set[str]:
        return {label for label, _ in self.options}

    @property
    def words(self) -> list[str]:
        return [*self.path.split(), *sorted(word for _, word in self.options), *self.arguments]

    def add_option(self, label: str, word: str) -> Line:
        return self if label in self.labels else self._replace(options=self.options | {(label, word)})

    def remove_option(self, label: str) -> Line:
        return self._replace(options=frozenset(pair for pair in self.options if pair[0] != label))


def parse_mode(path: str, mode: str, *, delivers_writes: bool) -> Line:
    words = shlex.split(mode)
    options = frozenset((word.partition("=")[0], word) for word in words if word.startswith("--"))
    return Line(path, tuple(word for word in words if not word.startswith("--")), options, delivers_writes)


def choose_sample_word(option: click.Option, samples: Mapping[str, str]) -> str:
    """Return the option with a value other than its default."""
    label = get_parameter_label(option)
    if option.is_flag:
        return option.secondary_opts[0] if option.default is True else label
    if label in samples:
        return f"{label}={samples[label]}"
    if isinstance(option.type, click.Choice):
        values = [getattr(choice, "value", choice) for choice in option.type.choices]
        return f"{label}={next(value for value in values if value != option.default)}"
    if isinstance(option.type, click.types.IntParamType | click.types.FloatParamType):
        number = option.default if isinstance(option.default, int | float) else getattr(option.type, "min", None) or 1
        return f"{label}={number - 1 if number == getattr(option.type, 'max', None) else number + 1}"
    return f"{label}=sample"


def choose_sample_words(path: str) -> dict[str, str]:
    """Return a word for each option by label. --token exists only to refuse a secret on the command line."""
    options = [param for param in COMMANDS[path].params if isinstance(param, click.Option) and param.name != "token"]
    # A command that asks no question accepts --yes as well.
    options = [option for option in options if option.name != "yes" or option.expose_value]
    return {
        get_parameter_label(option): choose_sample_word(option, SAMPLES | CASES[path].samples) for option in options
    }


def find_exemption(line: Line, label: str) -> Exemption | None:
    for exemption in EXEMPTIONS:
        is_beside = not exemption.beside or not {*line.labels, *line.arguments}.isdisjoint(exemption.beside.split())
        is_command = not exemption.commands or line.path in exemption.commands.split(", ")
        if is_command and label in exemption.options.split() and is_beside:
            return exemption
    return None


def list_ignored_options(sandbox: Sandbox, path: str, *, is_exhaustive: bool) -> list[str]:
    """Run each option in each mode, and describe every command line that does the same without that option.

    The exhaustive search also adds each other option to each mode.
    """
    sample_words = choose_sample_words(path)
    if not is_exhaustive:
        sample_words = {label: word for label, word in sample_words.items() if label not in SHARED_OPTIONS}
    modes = [parse_mode(path, mode, delivers_writes=True) for mode in CASES[path].modes]
    modes += [parse_mode(path, mode, delivers_writes=False) for mode in CASES[path].undelivered]
    outcomes: dict[Line, Effects | Refusal] = {}

    def run_once(line: Line) -> Effects | Refusal:
        if line not in outcomes:
            outcomes[line] = sandbox.run(line.words, delivers_writes=line.delivers_writes)
        return outcomes[line]

    for mode in modes:
        assert isinstance(run_once(mode), Effects), (mode.words, run_once(mode))
    for mode in modes if is_exhaustive else ():
        # If two equal command lines had different effects, every option would seem to have one.
        assert sandbox.run(mode.words, delivers_writes=mode.delivers_writes) == run_once(mode), mode.words
    neighbours = sample_words.keys() - {"--output"} if is_exhaustive else ()
    contexts = {*modes, *(mode.add_option(label, sample_words[label]) for mode in modes for label in neighbours)}
    hidden_labels = {get_parameter_label(param) for param in COMMANDS[path].params if getattr(param, "hidden", False)}
    problems = set()
    for label, word in sample_words.items():
        refusals = []
        # `--output json` is another spelling of --json, so one mode suffices.
        own_contexts = modes[:1] if label == "--output" else contexts
        for context in own_contexts:
            line = context.add_option(label, word)
            outcome = run_once(line)
            if isinstance(outcome, Refusal):
                refusals.append(outcome.message)
            elif outcome == run_once(line.remove_option(label)) and not find_exemption(line, label):
                problems.add(f"{label} is ignored in `{shlex.join(line.words)}`")
        if len(refusals) == len(own_contexts) and label not in hidden_labels:
            problems.add(f"{word} is refused in every mode; add a sample value or a mode: {refusals[0]}")
    return sorted(problems)


@pytest.fixture(scope="module")
def sandbox(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sandbox]:
    with open_prepared_sandbox(tmp_path_factory.mktemp("sandbox")) as sandbox:
        yield sandbox


def test_every_command_has_a_case() -> None:
    assert CASES.keys() == COMMANDS.keys()


def test_rules_name_parameters_of_their_command() -> None:
    for path, command in COMMANDS.items():
        labels = set(map(get_parameter_label, command.params))
        for declaration in command.declarations.values():
            assert {*declaration.excludes, *declaration.requires} <= labels, path


@pytest.mark.parametrize("path", CASES)
def test_each_option_has_an_effect_or_is_refused_in_each_mode(sandbox: Sandbox, path: str) -> None:
    with sandbox.stub_functions(CASES[path].stubs):
        assert not (problems := list_ignored_options(sandbox, path, is_exhaustive=False)), "\n".join(problems)


@pytest.mark.system
@pytest.mark.parametrize("path", CASES)
def test_each_option_has_an_effect_or_is_refused_beside_each_other_option(sandbox: Sandbox, path: str) -> None:
    with sandbox.stub_functions(CASES[path].stubs):
        assert not (problems := list_ignored_options(sandbox, path, is_exhaustive=True)), "\n".join(problems)
