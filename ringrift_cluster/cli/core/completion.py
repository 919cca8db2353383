"""What Tab completes: names that exist in the cluster, and the file that has a shell ask for them."""

from __future__ import annotations

import os
import shlex
from contextlib import redirect_stderr
from dataclasses import fields
from io import StringIO
from pathlib import Path
from typing import Any

import click
from click.exceptions import Exit
from click.shell_completion import (
    BashComplete,
    CompletionItem,
    ShellComplete,
    add_completion_class,
    get_completion_class,
    split_arg_string,
)

from ringrift_cluster.cli.core.context import EXIT_USAGE, CliCall, fail
from ringrift_cluster.cli.core.resource_names import KINDS
from ringrift_cluster.client import ClientError

NAME = "ringrift-node"
#: the variable in which click expects what a shell wants
VARIABLE = "_RINGRIFT_NODE_COMPLETE"
#: who presses Tab waits no longer
PATIENCE_S = 1.0
SHELLS = ("bash", "zsh", "fish")
#: The script needs `compdef`. It is sourced, because through `fpath` it registers itself again and loses a Tab press.
ZSH_LINE = "(( $+functions[compdef] )) || {{ autoload -Uz compinit; compinit; }}; source {}"


def names(kinds: str, given: dict[str, Any], begin: str) -> list[CompletionItem[str]]:
    """The names of these kinds that begin so; none when no node answers at once, and nothing is printed then."""
    call = CliCall(**{one.name: given[one.name] for one in fields(CliCall) if given.get(one.name) is not None})
    with redirect_stderr(StringIO()):
        try:
            with call.connect(timeout_s=PATIENCE_S, retry_s=0.0) as client:
                found = [one for kind in kinds.split() for one in KINDS[kind](client, given.get("config") or "")]
        except (ClientError, Exit):
            return []
    items = [one if isinstance(one, CompletionItem) else CompletionItem(one) for one in found]
    return [one for one in items if one.value.startswith(begin)]


@add_completion_class
class Bash(BashComplete):
    """Bash takes `:` and `=` for words of their own, and replaces only what follows them."""

    _before = ""

    def get_completion_args(self) -> tuple[list[str], str]:
        args, incomplete = super().get_completion_args()
        words: list[str] = []
        for word in (*args, incomplete):
            if words and (word in (":", "=") or words[-1][-1:] in (":", "=")):
                words[-1] += word
            else:
                words.append(word)
        typed = words.pop()
        self._before = typed[: max(typed.rfind(":"), typed.rfind("=")) + 1]
        return words, typed

    def format_completion(self, item: CompletionItem[str]) -> str:
        return f"{item.type},{item.value.removeprefix(self._before)}"


def answer_former(cli: click.Command, shell: str) -> bool:
    """Answer a file that an earlier release installed, which asks otherwise; whether there is something to offer."""
    if shell == "bash":
        bash = Bash(cli, {}, NAME, VARIABLE)
        items = bash.get_completions(*bash.get_completion_args())
        click.echo("\n".join(bash.format_completion(one).partition(",")[2] for one in items))
        return bool(items)
    typed = os.environ.get("_TYPER_COMPLETE_ARGS", "")
    words = [*split_arg_string(typed)[1:], *([""] if typed.endswith(" ") else [])]
    items = ShellComplete(cli, {}, NAME, VARIABLE).get_completions(words[:-1], words[-1] if words else "")
    if shell == "zsh":
        click.echo(shlex.join(["compadd", "-U", "--", *(one.value for one in items)]))
    elif os.environ.get("_TYPER_COMPLETE_FISH_ACTION") == "get-args":
        click.echo("\n".join(one.value for one in items))
    return bool(items)


def _shell() -> str:
    """The shell that runs this command, or that of the user."""
    import psutil  # not needed to answer a Tab press

    try:
        running = psutil.Process(os.getppid()).name().removeprefix("-")
    except psutil.Error:
        running = ""
    shell = running if running in SHELLS else Path(os.environ.get("SHELL", "")).name
    if shell not in SHELLS:
        raise fail(f"{shell or 'this shell'!r} is none of {', '.join(SHELLS)}.", EXIT_USAGE)
    return shell


def _script(shell: str) -> str:
    made = get_completion_class(shell)
    assert made is not None  # click has one for each of SHELLS
    return made(click.Command(NAME), {}, NAME, VARIABLE).source()


def show() -> None:
    """Print what `install` writes."""
    click.echo(_script(_shell()))


def _files(shell: str) -> tuple[Path, Path | None]:
    """Return the path of a shell's completion script, and the startup file that must source it."""
    home = Path("~").expanduser()
    if shell == "bash":
        return home / ".bash_completions" / f"{NAME}.sh", home / ".bashrc"
    if shell == "zsh":
        directory = Path(os.environ.get("ZDOTDIR") or home).absolute()
        return directory / ".zfunc" / f"_{NAME}", directory / ".zshrc"
    return Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / "fish" / "completions" / f"{NAME}.fish", None


def install() -> None:
    """Install completion for this user's shell."""
    shell = _shell()
    script, startup = _files(shell)
    try:
        script.parent.mkdir(parents=True, exist_ok=True)
        script.write_text(_script(shell))
        if startup is not None:
            quoted = "'" + str(script).replace("'", "'\\''") + "'"
            _append_once(startup, ZSH_LINE.format(quoted) if shell == "zsh" else f"source {quoted}")
    except OSError as error:
        raise fail(f"{error.filename} cannot be written ({error.strerror}).", EXIT_USAGE) from error
    click.echo(f"{script} is written; Tab completes in each new {shell}")


def _append_once(path: Path, line: str) -> None:
    """Append a line to a file of any encoding, unless the file has it. Raises OSError."""
    content, encoded = path.read_bytes() if path.exists() else b"", os.fsencode(line)
    if encoded not in content:
        with path.open("ab") as file:
            file.write((b"\n" if content and not content.endswith(b"\n") else b"") + encoded + b"\n")
