"""Converts the `run` keys of `ringrift.toml` into the commands that nodes run.

`projects add` performs the conversion, which yields an ordinary argument list or `/bin/sh` command. Nodes of every
release therefore run it in the same way, and projects that are already registered are not affected.
"""

from __future__ import annotations

import re
import shlex
import textwrap
import unicodedata
from collections.abc import Iterator
from pathlib import PurePosixPath

from executors.jobs.model_build import MODEL_VARIABLE
from executors.jobs.python_tools import runs_poetry
from executors.packages.environment_store import PROJECT_ENVIRONMENT
from executors.text.files import ASCII_REPLACEMENTS
from ringrift_cluster.projects.manifest_tables import BuildCommands

_PYTHON = re.compile(r"python3?")
#: One unit of a command line: an escaped character, a literal brace, a shell variable, a placeholder or a character.
_UNIT = re.compile(r"\\[^{}]|\{\{|\}\}|\$\{[^{}]*\}|\{[A-Za-z0-9](?: ?[A-Za-z0-9._:@/+-])*\}|.", re.DOTALL)
_ASSIGNMENT = re.compile(r"[A-Za-z_][A-Za-z0-9_]*=")
_SHELL_BUILTINS = ("cd", "source", ".", "export", "set", "exec", "ulimit", "umask", "for", "if", "while")
_WORD_SEPARATORS = frozenset(" \t\n;&|<>()")
#: With this trap, the shell waits for the running program to save its work when the job is stopped.
_BASH_PRELUDE = "set -eo pipefail; trap 'exit 143' TERM"

_COMMAND_START = r"(?:^|[;&|(]|\b(?:then|do|else) )[ \t]*"
#: Matches a command whose effect is lost unless the later commands run in the same shell.
_CHANGES_SHELL = re.compile(rf"{_COMMAND_START}(?:(?:\.|source|export|unset|eval|ulimit|umask) |\w+=)", re.MULTILINE)
#: Matches a command that creates a virtual environment, and captures its arguments.
_CREATES_ENVIRONMENT = re.compile(
    rf"(?:-m +(?:venv|virtualenv)|{_COMMAND_START}(?:\S*/|uvx +|pipx +run +)?virtualenv|\buv +venv)(?!\S)([^;&|<>\n]*)"
    r"|\buv +sync\b",
    re.MULTILINE,
)
#: The options of venv, virtualenv and `uv venv` that are followed by a value.
_OPTIONS_WITH_VALUE = frozenset(
    "-p -i --python --prompt --seeder --creator --activators --app-data --discovery --extra-search-dir --pip "  # noqa: SIM905
    "--setuptools --wheel --try-first-with --index --index-url --default-index --extra-index-url --link-mode "
    "--cache-dir --python-preference --config-file --color --exclude-newer".split()
)
#: Matches the files of other package tools, which would be misread as requirements files.
_OTHER_PACKAGE_FILE = re.compile(
    r"Pipfile.*|(?:pdm|pixi)\.lock|.*\.(?:ya?ml|py|cfg)|(?!pyproject\.toml|pylock\.).*\.toml"
)


class ShellSyntaxError(ValueError):
    """A command that runs without a shell contains shell syntax."""


def needs_shell(run: str) -> bool:
    """Return whether a command line is valid only with `shell = true`."""
    try:
        build_stage_argv(run, shell=False)
    except ValueError as error:
        return isinstance(error, ShellSyntaxError)
    return False


def build_stage_argv(run: str | tuple[str, ...], *, shell: bool) -> list[str]:
    """Return the argument list of a stage's `run`. Raises ValueError."""
    if shell:
        if not isinstance(run, str):
            raise ValueError("with `shell = true`, it must be a string and not a list")
        return _build_bash_argv(run)
    if isinstance(run, str):
        words = _split_command_line(textwrap.dedent(run).strip())
    elif operator := next((word for word in run if word in ("&&", "||", "|", ">", ">>", "<", "2>&1")), ""):
        raise ValueError(f"`{operator}` is shell syntax; write the command as a string and add `shell = true`")
    elif len(run) > 1 and " " in run[0].strip() and "/" not in run[0].split()[0]:
        raise ValueError(
            "a list contains the arguments of one command; to run several commands, write them as lines of a string "
            "and add `shell = true`"
        )
    else:
        words = list(run)
    if not words:
        raise ValueError("it contains no command")
    return ["{python}" if _PYTHON.fullmatch(words[0]) else words[0], *words[1:]]


def _tokenize_command_line(text: str) -> Iterator[tuple[str, str]]:
    """Yield each unit of a command line with the quote that encloses it, or with `#` if it is in a comment."""
    quote, previous, position = "", " ", 0
    while match := _UNIT.match(text, position):
        unit = match[0]
        if quote in ("'", "#") and unit[0] in "\\$":
            unit = unit[0]
        position += len(unit)
        if not quote and not unit.isascii() and len(unit) == 1:
            _refuse_typographic_character(unit, starts_word=previous in _WORD_SEPARATORS)
        if quote and unit == ("\n" if quote == "#" else quote):
            yield unit, "" if quote == "#" else quote
            quote = ""
        else:
            if not quote and (unit in ("'", '"') or (unit == "#" and previous in _WORD_SEPARATORS)):
                quote = unit
            yield unit, quote
        previous = unit
    if quote in ("'", '"'):
        raise ValueError(f"a quotation has no closing {quote}")


def _refuse_typographic_character(character: str, *, starts_word: bool) -> None:
    """Raise ValueError for a character that a word processor substitutes for a space, a quote or an option's dash."""
    replacement = None
    if character.isspace():
        replacement = "a plain space"
    elif starts_word:
        replacement = ASCII_REPLACEMENTS.get(ord(character))
    if replacement:
        name = unicodedata.name(character, "a character").lower()
        raise ValueError(f"found {name} (U+{ord(character):04X}); replace it with {replacement}, or quote it")


def _group_tokens_into_arguments(units: list[tuple[str, str]]) -> list[str]:
    """Split at unquoted spaces, except for those in the name of a placeholder such as `{Skill Level}`."""
    escaped = (unit.replace(" ", "\\ ") if unit[0] == "{" and not quote else unit for unit, quote in units)
    return shlex.split("".join(escaped))


def _split_command_line(text: str) -> list[str]:
    """Split a command line into arguments. Raises ValueError if it contains syntax that only a shell interprets."""
    units = [(unit, quote) for unit, quote in _tokenize_command_line(text) if unit != "\\\n"]
    if any(quote == "#" for _, quote in units):
        raise _build_shell_syntax_error(
            "a `#` comment", ", or enclose the `#` in single quotes to pass it to the program"
        )
    # Quoted text is masked, so that only unquoted syntax is found. Variables also expand in double quotes.
    unquoted = "".join("_" if quote or unit[0] == "\\" else unit for unit, quote in units)
    expanded = "".join("_" if quote == "'" or unit[0] == "\\" else unit for unit, quote in units)
    words = _group_tokens_into_arguments(units)
    runs_shell = any(PurePosixPath(word).name in ("sh", "bash", "dash", "zsh") for word in words)
    operator = re.search(r"&&|\|\||>>|[|<>;`]|(?<!\S)&|&(?!\S)|(?<!\S)~(?=/|\s|$)", unquoted)
    expansion = re.search(r"\$(?:[A-Za-z_]\w*|\(|\{[A-Z_][A-Z0-9_]*[^{}]*\})", unquoted if runs_shell else expanded)
    if syntax := operator or expansion:
        raise _build_shell_syntax_error(f"`{syntax[0]}`", ", or enclose it in single quotes to pass it to the program")
    if words and (_ASSIGNMENT.match(words[0]) or words[0] in _SHELL_BUILTINS):
        raise _build_shell_syntax_error(f"`{words[0]}`", ", or use the keys `env` and `cwd`")
    # Further lines are arguments if they are indented or start with an option or a placeholder.
    if second_command := re.search(r"\n(?:[ \t]*(python[0-9.]*)\s|([^\s{_-]\S*))", unquoted):
        name = second_command[1] or second_command[2]
        raise _build_shell_syntax_error(f"the second command (`{name}`)", ", or end the previous line with \\")
    return words


def _build_shell_syntax_error(syntax: str, alternative: str) -> ShellSyntaxError:
    return ShellSyntaxError(
        f"{syntax} needs a shell, but the command runs without one; add `shell = true`{alternative}"
    )


def _build_bash_argv(script: str) -> list[str]:
    """Return the command that runs a script. Placeholders become arguments, so the shell never parses their values."""
    if re.search(r"<<-?\s*['\"\\]", script) and re.search(r"(?<![${])\{\w(?: ?[^{}\s])*\}", script.partition("<<")[2]):
        raise ValueError("placeholders cannot follow a quoted here-document; move the text to a file")
    variables: dict[str, str] = {}
    repeated: set[str] = set()
    parts = []
    open_braces: list[str] = []
    for word in _split_script_into_words(script.strip()):
        if any(unit.startswith("{each:") and quote != "#" for unit, quote in word):
            repeated.update(_group_tokens_into_arguments(word))
            parts.append('"$@"')
            continue
        for unit, quote in word:
            if unit[0] == "{" and unit[-1] == "}" and quote != "#":
                name = variables.setdefault(unit, f"_{len(variables) + 1}_{re.sub(r'[^A-Za-z0-9]', '_', unit[1:-1])}")
                # `${name+"$name"}` is one argument inside and outside of double quotes.
                reference = "${{" + f'{name}+"${name}"' + "}}"
                parts.append(f"'{reference}'" if quote == "'" else reference)
            else:
                parts.append(_escape_non_placeholder_braces(unit, [] if quote == "#" else open_braces))
    if len(repeated) > 1:
        raise ValueError(
            f"a script can repeat only one argument, but it has {' and '.join(sorted(repeated))}; "
            "use {inputs:PREFIX} for the others"
        )
    assignments = "".join(f"; {name}=$1; shift" for name in variables.values())
    # `python` means the project's interpreter, as it does without a shell.
    prelude = f'{_BASH_PRELUDE}; PATH="$(dirname "$1"):$PATH"; shift{assignments}'
    return ["bash", "-c", f"{prelude}\n{''.join(parts)}", "bash", "{python}", *variables, *repeated]


def _escape_non_placeholder_braces(unit: str, open_braces: list[str]) -> str:
    """Return a unit of a script as template text, and update the list of unclosed braces.

    `}}` is an escaped brace unless it closes two single braces, as in nested JSON objects or awk blocks.
    """
    if unit == "}}" and open_braces[-2:] == ["{", "{"]:
        del open_braces[-2:]
        return "}}}}"
    if unit in ("{", "{{"):
        open_braces.append(unit)
    elif unit in ("}", "}}"):
        del open_braces[-1:]
    return unit if unit in ("{{", "}}") else unit.replace("{", "{{").replace("}", "}}")


def _split_script_into_words(script: str) -> Iterator[list[tuple[str, str]]]:
    """Yield the units of each word of a script, and each separator as a word of its own."""
    word: list[tuple[str, str]] = []
    for unit, quote in _tokenize_command_line(script):
        if not quote and (unit in _WORD_SEPARATORS or unit == "\\\n"):
            yield word
            yield [(unit, quote)]
            word = []
        else:
            word.append((unit, quote))
    yield word


def _list_commands(commands: str | tuple[str, ...]) -> tuple[str, ...]:
    return (commands,) if isinstance(commands, str) else commands


def prepare_build_commands(build: BuildCommands) -> tuple[str, ...]:
    """Return the commands of [build], each of which a node runs in a new `/bin/sh`. Raises ValueError."""
    if any(map(_has_unquoted_model_placeholder, _list_commands(build.run))):
        raise ValueError(
            "`run` in [build] uses {model}, but runs once for all models; move that command to the key `model`"
        )
    if any(re.search(r"\buv +pip\b[^;&|\n]* --system(?!\S)", command) for command in _list_commands(build.run)):
        raise ValueError("`uv pip --system` in [build] would change the machine's own Python; remove `--system`")
    return _convert_to_shell_commands(_list_commands(build.run))


def _has_unquoted_model_placeholder(command: str) -> bool:
    """Quoted braces may belong to another language, such as a Python format string."""
    try:
        return ("{model}", "") in _tokenize_command_line(command)
    except ValueError:  # The commands of [build] need not follow the rules for quotes in a stage's command.
        return False


def prepare_model_build_commands(build: BuildCommands) -> tuple[str, ...]:
    """Return the `model` commands of [build], with a variable in place of `{model}`. Raises ValueError."""
    commands = tuple(command for command in _list_commands(build.model) if command.strip())
    try:
        converted = tuple(map(_replace_model_placeholder, commands))
    except ValueError as error:
        raise ValueError(f"invalid `model` in [build]: {error}") from error
    if commands and converted == commands:
        raise ValueError("`model` in [build] does not use {model}; pass it to the build, as in `make EVALFILE={model}`")
    return _convert_to_shell_commands(converted)


def _replace_model_placeholder(command: str) -> str:
    """Refer to the model by a quoted variable, because a node's data directory may contain spaces."""
    references = {"": f'"${MODEL_VARIABLE}"', '"': f"${{{MODEL_VARIABLE}}}", "'": f"'\"${MODEL_VARIABLE}\"'"}
    parts = []
    for unit, quote in _tokenize_command_line(command):
        if unit.startswith("{model:") and quote != "#":
            raise ValueError(f"{unit} is not available; to give the file a name, copy it: `cp {{model}} net.bin`")
        parts.append(references.get(quote, unit) if unit == "{model}" else unit)
    return "".join(parts)


def _convert_to_shell_commands(written_commands: tuple[str, ...]) -> tuple[str, ...]:
    commands = [command.strip() for command in written_commands]
    if lone_cd := next((command for command in commands[:-1] if re.fullmatch(r"cd +[^;&|\n]+", command)), ""):
        raise ValueError(
            f"`{lone_cd}` in [build] has no effect, because each command of a list starts in the project directory; "
            f"write `{lone_cd} && ...`"
        )
    if any(_CHANGES_SHELL.search(command) for command in commands[:-1]):
        # `set -e` alone would ignore a failure on the left of `&&`.
        separator = '\n(exit $?)\ncd "$_project"\n'
        commands = [f"_project=$PWD\n{separator.join(commands)}"]
    # `source` is Bash's name for `.`, and /bin/sh is often another shell.
    commands = [
        re.sub(rf"({_COMMAND_START})source ", r"\1. ", command, flags=re.MULTILINE) for command in commands if command
    ]
    return tuple(f"set -e\n{command}" if re.search(r"[\n;]", command) else command for command in commands)


def find_built_interpreter_path(build: BuildCommands) -> str:
    """Return the path of the interpreter that the build creates, or an empty string. Raises ValueError."""
    script = "\n".join(_list_commands(build.run)).replace("\\\n", " ")
    script = re.sub(r"(?m)(?:^|(?<=\s))#.*$", "", script)
    environments = [_find_venv_directory_argument(match[1] or "") for match in _CREATES_ENVIRONMENT.finditer(script)]
    if build.packages:
        _check_packages_key(build, creates_environment=bool(environments) or runs_poetry([script]))
        return f"{PROJECT_ENVIRONMENT}/bin/python"
    default_python = f"{environments[-1]}/bin/python" if environments else ""
    python = PurePosixPath(build.python or default_python)
    if python.is_absolute() or ".." in python.parts:
        raise ValueError(f"invalid `python` in [build]: {python}; expected a relative path inside the project")
    return str(python) if python.parts else ""


def _check_packages_key(build: BuildCommands, *, creates_environment: bool) -> None:
    path = PurePosixPath(build.packages)
    if path.is_absolute() or ".." in path.parts or _OTHER_PACKAGE_FILE.fullmatch(path.name):
        raise ValueError(
            f"invalid `packages` in [build]: {build.packages}; expected the relative path of a requirements file, "
            "pyproject.toml, uv.lock, poetry.lock or pylock.toml inside the project. To convert a conda environment, "
            "activate it, run `pip list --format=freeze > requirements.txt`, and write its Python to .python-version"
        )
    if build.python or creates_environment:
        remedy = "remove `python`" if build.python else "remove the commands that create an environment from `run`"
        raise ValueError(f"`packages` in [build] creates the environment {PROJECT_ENVIRONMENT}; {remedy}")


def _find_venv_directory_argument(arguments: str) -> str:
    """Return the directory among the arguments of a command that creates a virtual environment."""
    try:
        words = iter(shlex.split(arguments))
    except ValueError:  # The quotes are unbalanced, because the command is part of a quoted string.
        words = iter(re.sub("['\"]", "", arguments).split())
    for word in words:
        if word in _OPTIONS_WITH_VALUE:
            next(words, "")
        elif not word.startswith("-") and not word.isdecimal():
            return word.rstrip(")")
    return ".venv"
