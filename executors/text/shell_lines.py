"""Checks a line of a sweep, which runs in a shell of its own, and finds the models that the line names."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from pathlib import Path

#: `{model:CONFIG/NAME}` or `{model:CONFIG/NAME:.EXT}`. Bash itself leaves it alone, unlike `${model:a/b}` and `{a,b}`.
MODEL_REFERENCE = re.compile(
    r"(?<!\$)\{(?P<input>model:(?P<config>\w[\w.-]*+)/(?P<model>\w[\w.-]*+(?:/\w[\w.-]*+)?)(?::\.[\w.]++)?)\}", re.ASCII
)

_ASSIGNMENT = r"[A-Za-z_]\w*+(?:\[[^]\s]*+\])?\+?=\S*+"
#: These patterns match a command in which each quoted or bracketed part has been replaced by one character.
_STATE_CHANGE = re.compile(
    rf"(?:{_ASSIGNMENT}\s*+)++"
    rf"|(?:{_ASSIGNMENT}\s++)*+(?:"
    r"(?:cd|pushd|popd|deactivate)(?:\s.*)?"
    r"|(?:source|\.|unset|unalias|workon|set)\s.+"
    r"|(?:export|declare|typeset|readonly|local|trap|umask)\s++(?!-p).+"
    r"|alias\s.*=.*|shopt\s++-[su]\s.+|ulimit(?:\s++-\w++)*+\s++[^-\s].*"
    r"|(?:conda|mamba|micromamba|pyenv|spack\s++env)\s++(?:activate|deactivate)(?:\s.*)?"
    r"|(?:module|spack)\s++(?:load|add|unload|purge|use|swap|switch)(?:\s.*)?"
    r")"
    r"|(?:function\s++)?[\w-]++\s*+\(\s*+\{|function\s++[\w-]++\s++\{"
)
_PIECE = re.compile(r"""\\.|'|&&|\|\||[0-9&]?>>?\s*+(?:/dev/null|&[0-9])|[^\\'"`(){};&|<>#\n0-9]++|.""", re.DOTALL)
_SEPARATORS = (";", "&&", "||", "\n")
_CLOSERS = {"(": ")", "{": "}", '"': '"', "`": "`", "'": "'"}
_EXIT = re.compile(r"(?:exit|return|true)(?:\s++\S++)?")


def describe_invalid_line(text: str) -> str:
    """Return why a line cannot have the effect that its author expects, as the rest of a sentence about the line."""
    if "\0" in text:
        return "contains a NUL character; expected text"
    if (len(text) - len(text.rstrip("\\"))) % 2:
        return "ends with a backslash, but each line is a separate command; join it with the next line"
    if _changes_only_shell_state(text):
        return (
            "only changes the state of its shell, but each line runs in a new shell; put it before each command that "
            "needs it, as in `cd src && export RATE=0.1 && python train.py`, or run a script with `bash FILE`"
        )
    return ""


def insert_input_paths(text: str, inputs: Collection[str], job_dir: Path) -> str:
    """Replace each reference to one of a line's inputs with the path of the job's copy."""
    return MODEL_REFERENCE.sub(
        lambda match: str(job_dir / "inputs" / match["input"]) if match["input"] in inputs else match[0], text
    )


def _changes_only_shell_state(text: str) -> bool:
    has_state_change = False
    for separator, command in _split_into_commands(text):
        if _STATE_CHANGE.fullmatch(command) and not re.search("[|&<>]", command):
            has_state_change = True
        elif command and not (separator == "||" and _EXIT.fullmatch(command)):
            return False
    return has_state_change


def _split_into_commands(text: str) -> Iterator[tuple[str, str]]:
    """Yield each top-level command and the operator before it. Quotes and brackets shrink to their first character.

    `shlex` would split inside `$(...)`, and would not tell a quoted `;` from an operator.
    """
    separator, parts = "", [""]
    closers: list[str] = []
    for match in _PIECE.finditer(text):
        piece = match[0]
        if closers:
            if piece == closers[-1] or (closers[-1] == "'" and piece == "\\'"):
                closers.pop()
            elif piece in _CLOSERS and closers[-1] != "'" and (closers[-1] != '"' or text[match.start() - 1] == "$"):
                closers.append(_CLOSERS[piece])
        elif piece in _SEPARATORS:
            yield separator, "".join(parts).strip()
            separator, parts = piece, [""]
        elif piece == "#" and not parts[-1][-1:].strip() and "\n" not in text:
            break
        elif piece in _CLOSERS:
            closers.append(_CLOSERS[piece])
            parts.append(piece)
        elif piece.startswith("\\"):
            parts.append("\\")
        elif ">" not in piece or piece == ">":  # Discarded output is no effect.
            parts.append(piece)
    # An unclosed quote is left to Bash, which explains it better.
    yield separator, "".join(parts).strip() + "&" * bool(closers)
