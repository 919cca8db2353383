"""Rewrites a guessed command line, such as `get nodes` or `models download`, into a standard one.

A command line that is valid as typed stays unchanged. The vocabulary is in `cli.guess_tables`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import takewhile

import click

from executors.text.suggestions import find_similar_names
from ringrift_cluster.cli import guess_tables as tables
from ringrift_cluster.cli.core.command import Group

#: The common options that may precede the command, and the number of words that each takes, including itself.
LEADING_OPTIONS = {"--api": 2, "--token-file": 2, "--output": 2, "-o": 2, "--json": 1}
MODEL_NAME = re.compile(r"g[0-9]+|[0-9a-f]{12,64}")


@dataclass(frozen=True)
class _SplitLine:
    """A command line, split after the last word that names a command."""

    typed_path: list[str]
    command: click.Command
    rest: list[str]

    @property
    def path(self) -> str:
        return " ".join(self.typed_path)

    @property
    def names(self) -> list[str]:
        """The words between the command and the first option."""
        return list(takewhile(lambda word: not word.startswith("-"), self.rest))


def _split_line(root: Group, words: Sequence[str]) -> _SplitLine:
    command: click.Command = root
    length = 0
    while length < len(words) and isinstance(command, Group) and (found := command.find_command(words[length])):
        command, length = found, length + 1
    return _SplitLine(list(words[:length]), command, list(words[length:]))


def rewrite_command_line(root: Group, words: list[str]) -> list[str]:
    """Return the command line that the user means. Raises UsageError with a hint if it is unsafe to choose one."""
    options: list[str] = []
    while words and (length := LEADING_OPTIONS.get(words[0].partition("=")[0])):
        length = 1 if "=" in words[0] else length
        options, words = [*options, *words[:length]], words[length:]
    if words in (["-v"], ["-V"]):
        return ["--version"]
    line = _split_line(root, words)
    wants_help = isinstance(line.command, Group) and line.rest[:1] == ["help"]
    if wants_help:
        line = _split_line(root, [*line.typed_path, *line.rest[1:]])
    while line.names and (guess := _guess_command(root, line)) is not None:
        line = _split_line(root, guess)
    if wants_help:
        # The arguments are dropped, because `run` would take a trailing --help as part of its command.
        unknown_command = line.names[:1] if isinstance(line.command, Group) else []
        return [*line.typed_path, *unknown_command, "--help"]
    if isinstance(line.command, Group) and line.names:
        return [*line.typed_path, *line.rest]  # click reports the unknown command.
    return [*line.typed_path, *_rewrite_options(line, [*options, *_join_name_and_value(line)])]


def _join_name_and_value(line: _SplitLine) -> list[str]:
    """Turn `configs set CONFIG NAME VALUE`, as in `gh config set`, into the form NAME=VALUE."""
    if line.path != "configs set" or len(line.names) != 3 or any("=" in word for word in line.names):
        return line.rest
    config, name, value, *options = line.rest
    return [config, f"{name}={value}", *options]


def _guess_command(root: Group, line: _SplitLine) -> list[str] | None:
    """Return a command line that resolves the first word after the known commands, or None."""
    word, *arguments = line.rest
    if not isinstance(line.command, Group):
        if line.path in tables.VERBLESS_COMMANDS and word in tables.IGNORED_VERBS:
            # `logs show` alone asks for the log of an item that is named "show".
            return None if line.path == "logs" and not line.names[1:] else [*line.typed_path, *arguments]
        # A single word is the argument of the command, such as the file of `cluster backup`.
        if line.names[1:] and (target := tables.REDIRECTS.get(f"{line.path} {word}")):
            return [*target.split(), *arguments]
        if line.names[1:] and (hint := tables.EXTRA_ARGUMENT_HINTS.get(line.path)):
            raise click.UsageError(f"Unexpected argument {line.names[1]!r}. {hint}")
        has_arguments = any(isinstance(param, click.Argument) for param in line.command.params)
        return None if has_arguments else _insert_implied_command(line)
    if line.command is root and (swapped := _put_noun_first(root, word, arguments)):
        return swapped
    for length in (2, 1):
        key = " ".join([*line.path.split(), *line.rest[:length]])
        if len(line.rest) >= length and key in tables.REDIRECTS:
            return [*tables.REDIRECTS[key].split(), *line.rest[length:]]
    if hint := tables.HINTS.get(f"{line.path} {word}".lstrip()):
        raise click.UsageError(f"No such command {word!r}. {hint}")
    if line.command is not root and (verb := _choose_verb(line.command, word, has_name=len(line.names) > 1)):
        return [*line.typed_path, verb, *arguments]
    if word in tables.VERB_SYNONYMS or find_similar_names(word, line.command.list_commands(click.Context(root))):
        return None
    return _insert_implied_command(line)


def _put_noun_first(root: Group, verb: str, arguments: list[str]) -> list[str] | None:
    """Turn `VERB NOUN ...`, as in kubectl, into `NOUN VERB ...`."""
    noun = _split_line(root, [tables.NOUN_FORMS.get(word, word) for word in arguments[:1]])
    if not noun.typed_path:
        return None
    if isinstance(noun.command, Group):
        is_verb = verb in tables.VERB_SYNONYMS or noun.command.find_command(verb) is not None
    else:
        is_verb = noun.path in tables.VERBLESS_COMMANDS and verb in tables.IGNORED_VERBS
    # `get` only reads in kubectl, whereas `models get` writes a file.
    return [noun.path, "describe" if verb == "get" else verb, *arguments[1:]] if is_verb else None


def _choose_verb(group: Group, word: str, *, has_name: bool) -> str:
    """Return the group's command that is a synonym of `word`, or an empty string."""
    candidates = tables.VERB_SYNONYMS.get(word, "").split()
    if "list" in candidates and not has_name:
        candidates.reverse()
    return next((verb for verb in candidates if group.find_command(verb)), "")


def _insert_implied_command(line: _SplitLine) -> list[str] | None:
    """Turn `NOUN NAME` into the command that shows that resource."""
    if line.path not in tables.IMPLIED_COMMANDS or len(line.names) != 1:
        return None
    is_model = line.path == "models" and MODEL_NAME.fullmatch(line.rest[0])
    return [*("models show" if is_model else tables.IMPLIED_COMMANDS[line.path]).split(), *line.rest]


def _reject_option_with_hint(path: str, flag: str, *, has_json: bool) -> None:
    """Raise UsageError if there is a hint for `flag`, an option that the command lacks."""
    hint = tables.OPTION_HINTS.get(f"{path} {flag}")
    if not hint and has_json and flag in tables.FORMAT_OPTIONS:
        hint = "Use --json for machine-readable output."
    if hint:
        raise click.UsageError(f"No such option {flag!r}. {hint}")


def _move_model_to_end(words: list[str], index: int) -> list[str]:
    """Turn the option at `index`, such as `--to g3`, into the last argument if its value names a model."""
    _, equals, value = words[index].partition("=")
    model, *following = [value, *words[index + 1 :]] if equals else words[index + 1 :] or [""]
    return [*words[:index], *following, model] if MODEL_NAME.fullmatch(model) else words


def _names_only_argument(command: click.Command, flag: str) -> bool:
    """Return whether an option such as `--node` stands for the only argument of the command."""
    names = [param.name for param in command.params if isinstance(param, click.Argument)]
    return len(names) == 1 and names[0] in tables.ARGUMENT_OPTIONS.get(flag, ())


def _rewrite_options(line: _SplitLine, words: list[str]) -> list[str]:
    """Replace the options that a command lacks with their synonyms. The values of options stay unchanged."""
    command = line.command
    if command.context_settings.get("allow_interspersed_args") is False:
        return words  # The words can belong to another program.
    options = {
        flag: param
        for param in command.params
        if isinstance(param, click.Option)
        for flag in (*param.opts, *param.secondary_opts)
    }
    rewritten: list[str] = []
    model_option_index = None
    remaining = iter(words)
    for word in remaining:
        if word == "--":
            return [*rewritten, word, *remaining]
        flag, equals, value = word.partition("=")
        if flag not in options:
            _reject_option_with_hint(line.path, flag, has_json="--json" in options)
            if flag in tables.MODEL_OPTIONS and line.path.startswith("models "):
                model_option_index = len(rewritten)
            synonyms = tables.OPTION_SYNONYMS.get(flag, "").split()
            known_synonym = next((name for name in synonyms if name.partition("=")[0] in options), flag)
            flag, equals, value = f"{known_synonym}{equals}{value}".partition("=")
        if flag not in options and word in tables.CONFIRMATION_OPTIONS:
            continue
        if flag not in options and _names_only_argument(command, flag):
            argument = value if equals else next(remaining, "")
            # Without a value, the option stays, so that click reports it instead of using a default.
            rewritten.append(argument if argument and not argument.startswith("-") else flag)
            continue
        values = []
        if flag in options and not options[flag].is_flag and not equals:
            if (next_word := next(remaining, None)) is None:
                return [*rewritten, flag]  # click reports the missing value.
            values = [next_word]
        if flag in ("-o", "--output"):
            output = "".join([value, *values])
            is_path = re.search("[./]", output)
            if output == "csv" and "--csv" in options:
                flag, equals, value, values = "--csv", "", "", []
            elif is_path and "--out" in options:
                flag = "--out"
            elif is_path and line.path == "cluster backup":
                flag, equals, value, values = output, "", "", []
        rewritten += [f"{flag}{equals}{value}", *values]
    return rewritten if model_option_index is None else _move_model_to_end(rewritten, model_option_index)
