"""Determines what each placeholder of a job template controls, from its name and its position. The functions are pure.

The analysis knows common shells, interpreters and launchers. It cannot know what another program does with its
arguments, so a template marks such an argument by naming its parameter `program`, or with the suffix `_program`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from functools import lru_cache
from types import MappingProxyType

from executors.engines import modes as engine_modes
from executors.jobs import templates
from statemachine.settings.templates import Template


class PlaceholderRole(IntEnum):
    """What the value of a placeholder can control, in increasing order of power."""

    #: A part of an argument, after other text.
    VALUE = 1
    #: The start of an argument, which the program may read as an option.
    ARGUMENT = 2
    #: Text that a shell parses, outside the name of a command.
    SHELL_TEXT = 3
    #: An environment variable, source code, or an option of an interpreter or a launcher.
    SETUP = 4
    #: A program, script, module or directory of code, or a command line.
    PROGRAM = 5


#: The placeholders with which a node names code. They have this role in every template, even in one that does not use
#: them, because a program can also read an item's parameters from spec.json.
NODE_CODE = frozenset({"python", "tree", "adapters", "sides", *templates.PLAYER_TREES, templates.MODEL_TREE})
#: The directories of a job. A template can run code from them, and a program writes files to them.
JOB_DIRECTORIES = frozenset({"job_dir", "out", "home", "tmp", "checkpoint"})
#: Matches the names under which templates pass a program or a command line to another program.
_PROGRAM_NAME = re.compile(r"options|(?:.*_)?(?:program|script|command|checkout)")

_SHELL = re.compile(r"(?:ba|da|a|k|z)?sh")
_INTERPRETER = re.compile(r"\{python\}|(?:python|pypy|lua|perl|ruby)[0-9.]*|node|java|julia|Rscript|php|[gm]?awk")
#: Programs that run the command in their arguments, after their own options and subcommands.
_LAUNCHER = re.compile(
    r"env|exec|command|nice|ionice|chrt|nohup|setsid|time|timeout|taskset|numactl|stdbuf|flock|xargs|sudo|bwrap"
    r"|uvx?|pipx|poetry|pixi|conda|mamba|micromamba|docker|podman|apptainer|singularity|cargo|go|npx|xvfb-run|wine"
    r"|srun|mpirun|mpiexec|torchrun|accelerate|deepspeed|torch\.distributed\.(?:run|launch)|cProfile|pdb|runpy"
)
_SUBCOMMANDS = frozenset({"run", "exec", "launch"})
#: Commands whose arguments are all code, or select the directory in which later commands find code.
_CODE_COMMANDS = frozenset({"eval", "source", ".", "cd", "pushd", "trap", "alias", "ssh", "su", "make"})
_ASSIGNING_COMMANDS = frozenset({"export", "declare", "typeset", "local", "readonly", "set", "read", "let"})
_KEYWORDS = frozenset({"if", "then", "elif", "else", "while", "until", "do", "!", "{{"})
#: Options of shells and interpreters whose value is the next argument.
_OPTION_WITH_VALUE = re.compile(r"[-+][a-z]*o|-[WXIr]|-cp|-classpath|--rcfile|--require")
_SCRIPT_FILE = re.compile(r".*\.(?:py|sh|js|pl|rb|lua|jl|R)")
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*\+?=")

#: How `shell = true` passes placeholders: the first line assigns the arguments to variables, which the script quotes.
_ADOPTED_PRELUDE = re.compile(r"""set -eo pipefail; [^\n]*:\$PATH"; shift(?:; _\d+_\w+=\$1; shift)*\n""")
_ADOPTED_REFERENCE = re.compile(r'\$\{\{_(\d+)_\w+\+"\$\w+"\}\}')
#: Bash evaluates the value of a variable in these constructs, even if it is quoted.
_EVALUATES_VALUES = re.compile(r"\(\(|\[\[|\$\[|<<|\$\{\{[^}]*[:\[]")
_QUOTATION = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_SHELL_WORD = rf"(?:\\.|{_QUOTATION.pattern}|\{{[^{{}}\n;&|]*\}}|[^\s;&|()`<>])+"
_SHELL_TOKEN = re.compile(rf"\\\n|#[^\n]*|[0-9]*[<>]+&?[ \t]*{_SHELL_WORD}|{_SHELL_WORD}|[;&|()`\n]", re.DOTALL)

#: A part of the template, and the role of the placeholders in that part.
_Use = tuple[str, PlaceholderRole]


def classify_template_placeholders(template: Template) -> MappingProxyType[str, PlaceholderRole]:
    """Return the most powerful role of each placeholder. A list of inputs has the key `PREFIX*`."""
    return _compute_placeholder_roles(template.argv, template.result, tuple(template.env.values()), template.cwd)


@lru_cache(1024)
def _compute_placeholder_roles(
    argv: tuple[str, ...], result: tuple[str, ...], variables: tuple[str, ...], cwd: str
) -> MappingProxyType[str, PlaceholderRole]:
    program = engine_modes.identify_selfplay_program(argv)
    arguments = (*argv, *result, *(program.weights if program is not None else ()))
    uses = [
        *_pair_texts_with_role(arguments, PlaceholderRole.VALUE),
        *_pair_texts_with_role(map(templates.extract_leading_placeholders, arguments), PlaceholderRole.ARGUMENT),
        *_pair_texts_with_role(variables, PlaceholderRole.SETUP),
        (cwd, PlaceholderRole.PROGRAM),
        *_classify_command_words(argv),
        *_classify_command_words(result),
    ]
    roles = dict.fromkeys(sorted(NODE_CODE), PlaceholderRole.PROGRAM)
    for text, role in uses:
        for name in templates.find_placeholder_names_in_text(text):
            is_program = name in JOB_DIRECTORIES or _PROGRAM_NAME.fullmatch(name.removesuffix("*"))
            roles[name] = PlaceholderRole.PROGRAM if is_program else max(role, roles.get(name, role))
    return MappingProxyType(roles)


def _pair_texts_with_role(texts: Iterable[str], role: PlaceholderRole) -> Iterator[_Use]:
    return ((text, role) for text in texts)


def _get_program_basename(word: str) -> str:
    return word.rpartition("/")[2]


def _classify_command_words(words: Sequence[str]) -> Iterator[_Use]:
    """Yield the words of a command that are more than arguments of the program that it finally runs."""
    if not words:
        return
    yield words[0], PlaceholderRole.PROGRAM
    if _get_program_basename(words[0]) in _CODE_COMMANDS:
        yield from _pair_texts_with_role(words, PlaceholderRole.PROGRAM)
    elif _LAUNCHER.fullmatch(_get_program_basename(words[0])):
        yield from _classify_launcher_arguments(words[1:])
    # An unknown wrapper may precede a shell or an interpreter, so they are recognized in any position.
    for position, word in enumerate(words):
        if _SHELL.fullmatch(_get_program_basename(word)):
            yield from _classify_shell_arguments(words[position + 1 :])
            return
        if _INTERPRETER.fullmatch(_get_program_basename(word)):
            yield from _classify_interpreter_arguments(words[position + 1 :])


def _classify_launcher_arguments(arguments: Sequence[str]) -> Iterator[_Use]:
    """Yield a launcher's arguments up to the first that is certainly its program, and the uses of that command."""
    may_be_value = False
    for position, word in enumerate(arguments):
        is_setting = word.startswith("-") or _ASSIGNMENT.match(word)
        is_named = not may_be_value and word[:1].isalpha() and word not in _SUBCOMMANDS
        is_file = _SCRIPT_FILE.fullmatch(word) or (not may_be_value and "/" in word)
        if not is_setting and (is_named or is_file or _INTERPRETER.fullmatch(_get_program_basename(word))):
            yield from _classify_command_words(arguments[position:])
            return
        yield word, PlaceholderRole.PROGRAM if "/" in word and not is_setting else PlaceholderRole.SETUP
        may_be_value = word.startswith("-") and "=" not in word


def _classify_interpreter_arguments(arguments: Sequence[str]) -> Iterator[_Use]:
    """Yield an interpreter's options, and its script, module or source code."""
    previous = ""
    for position, word in enumerate(arguments):
        if re.fullmatch(r"-[A-Za-z]*[ce]", previous):
            yield (
                word,
                PlaceholderRole.PROGRAM if templates.extract_leading_placeholders(word) else PlaceholderRole.SETUP,
            )
            return
        if not word.startswith("-") and not _OPTION_WITH_VALUE.fullmatch(previous):
            yield word, PlaceholderRole.PROGRAM
            if _LAUNCHER.fullmatch(word):
                yield from _classify_launcher_arguments(arguments[position + 1 :])
            return
        yield word, PlaceholderRole.PROGRAM
        previous = word


def _classify_shell_arguments(arguments: Sequence[str]) -> Iterator[_Use]:
    """Yield a shell's options, and its script file or the uses in the script of `-c`."""
    previous, has_script = "", False
    for position, word in enumerate(arguments):
        if word.startswith(("-", "+")) or _OPTION_WITH_VALUE.fullmatch(previous):
            yield word, PlaceholderRole.PROGRAM
            has_script = has_script or bool(re.fullmatch(r"-[a-z]*c[a-z]*", word))
        elif has_script:
            yield from _classify_shell_script_words(word, arguments[position + 1 :])
            return
        else:
            yield word, PlaceholderRole.PROGRAM
            return
        previous = word


def _classify_shell_script_words(script: str, arguments: Sequence[str]) -> Iterator[_Use]:
    """Yield the uses in a shell script and in its `arguments`, which start with `$0`."""
    yield script, PlaceholderRole.SHELL_TEXT
    if prelude := _ADOPTED_PRELUDE.match(script):
        # The variables follow `$0` and the interpreter, and the remaining argument is the repeated one.
        variables = {str(number): word for number, word in enumerate(arguments[2:], 1)}
        script = _ADOPTED_REFERENCE.sub(lambda match: variables.get(match[1], "$1"), script[prelude.end() :])
        if len(variables) > prelude[0].count("=$1"):
            script = script.replace('"$@"', arguments[-1])
        if _EVALUATES_VALUES.search(script):
            yield script, PlaceholderRole.SHELL_TEXT
    else:
        # The script may expand its arguments without quotes.
        yield from _pair_texts_with_role(arguments, PlaceholderRole.SHELL_TEXT)
    for words in _split_script_into_commands(script):
        for text, role in _classify_words_of_script_command(words):
            yield text, role
            # A variable, or the input of an interpreter, may hold any value that the script receives.
            if "$" in text and role >= PlaceholderRole.SETUP and not _ASSIGNMENT.match(text):
                yield from _pair_texts_with_role((script, *arguments), PlaceholderRole.SETUP)


def _classify_words_of_script_command(words: Sequence[str]) -> Iterator[_Use]:
    """Yield the uses in one command of a script. `$stdin` stands for code that an interpreter reads from its input."""
    while words and (words[0] in _KEYWORDS or _ASSIGNMENT.match(words[0])):
        yield words[0], PlaceholderRole.SETUP
        words = words[1:]
    if words and words[0] in _ASSIGNING_COMMANDS:
        yield from _pair_texts_with_role(
            (word for word in words if "=" in word or "$" not in word), PlaceholderRole.SETUP
        )
        return
    yield from _classify_command_words(words)
    name = _get_program_basename(words[0]) if words else ""
    is_interpreter = _SHELL.fullmatch(name) or _INTERPRETER.fullmatch(name)
    if name == "xargs" or (is_interpreter and ("-" in words[1:2] or all(word.startswith("-") for word in words[1:]))):
        yield "$stdin", PlaceholderRole.SETUP


def _split_script_into_commands(script: str) -> Iterator[list[str]]:
    """Yield the words of each command of a script, without quotes, comments and redirections."""
    words: list[str] = []
    for part in _SHELL_TOKEN.findall(script):
        if part in ";&|()`\n":
            yield words
            words = []
        elif not re.match(r"\\\n|#|[0-9]*[<>]", part):
            words.append(_QUOTATION.sub(lambda match: match[0][1:-1], part))
            for substitution in re.findall(r"(?:\$\(|`)(.*)", part, re.DOTALL):
                yield from _split_script_into_commands(substitution.replace('"', ""))
    yield words
