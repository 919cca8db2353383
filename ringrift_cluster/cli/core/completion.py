"""Shell completion: completes the names of cluster resources and installs the completion scripts."""

from __future__ import annotations

import os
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
    add_completion_class,
    get_completion_class,
)

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.resource_names import KINDS
from ringrift_cluster.client import ClientError

NAME = "ringrift-node"
#: The environment variable through which the shell sends completion requests to click.
COMPLETE_VARIABLE = "_RINGRIFT_NODE_COMPLETE"
#: Timeout for the cluster request that a Tab press triggers.
REQUEST_TIMEOUT_S = 1.0
SHELLS = ("bash", "zsh", "fish")
#: The script needs `compdef`. It is sourced, because through `fpath` it registers itself again and loses a Tab press.
ZSH_LINE = "(( $+functions[compdef] )) || {{ autoload -Uz compinit; compinit; }}; source {}"


def complete_resource_names(kinds: str, params: dict[str, Any], prefix: str) -> list[CompletionItem[str]]:
    """Return the resource names of the given kinds that start with `prefix`.

    If no node responds quickly, return an empty list and print no error.
    """
    call = CliContext(
        **{entry.name: params[entry.name] for entry in fields(CliContext) if params.get(entry.name) is not None}
    )
    with redirect_stderr(StringIO()):
        try:
            with call.connect(timeout_s=REQUEST_TIMEOUT_S, retry_s=0.0) as client:
                candidates = [
                    entry for kind in kinds.split() for entry in KINDS[kind](client, params.get("config") or "")
                ]
        except ClientError, Exit:
            return []
    items = [entry if isinstance(entry, CompletionItem) else CompletionItem(entry) for entry in candidates]
    return [entry for entry in items if entry.value.startswith(prefix)]


@add_completion_class
class BashCompletion(BashComplete):
    """Bash completion that rejoins words split at `:` and `=`, because Bash replaces only the text after them."""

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


def _detect_shell() -> str:
    """Return the shell that started this command, or the user's login shell."""
    import psutil  # Imported here to keep Tab completion fast.

    try:
        running = psutil.Process(os.getppid()).name().removeprefix("-")
    except psutil.Error:
        running = ""
    shell = running if running in SHELLS else Path(os.environ.get("SHELL", "")).name
    if shell not in SHELLS:
        raise fail(f"unsupported shell {shell or 'unknown'!r}; expected one of {', '.join(SHELLS)}.", EXIT_USAGE)
    return shell


def _generate_completion_script(shell: str) -> str:
    completion_class = get_completion_class(shell)
    assert completion_class is not None  # click supports every shell in SHELLS.
    return completion_class(click.Command(NAME), {}, NAME, COMPLETE_VARIABLE).source()


def print_completion_script() -> None:
    """Print the completion script for this user's shell."""
    click.echo(_generate_completion_script(_detect_shell()))


def _get_script_and_rc_file_paths(shell: str) -> tuple[Path, Path | None]:
    """Return the path of a shell's completion script, and the startup file that must source it."""
    home = Path("~").expanduser()
    if shell == "bash":
        return home / ".bash_completions" / f"{NAME}.sh", home / ".bashrc"
    if shell == "zsh":
        directory = Path(os.environ.get("ZDOTDIR") or home).absolute()
        return directory / ".zfunc" / f"_{NAME}", directory / ".zshrc"
    return Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config") / "fish" / "completions" / f"{NAME}.fish", None


def install_completion_script() -> None:
    """Install completion for this user's shell."""
    shell = _detect_shell()
    script, startup = _get_script_and_rc_file_paths(shell)
    try:
        script.parent.mkdir(parents=True, exist_ok=True)
        script.write_text(_generate_completion_script(shell))
        if startup is not None:
            quoted = "'" + str(script).replace("'", "'\\''") + "'"
            _append_line_if_missing(startup, ZSH_LINE.format(quoted) if shell == "zsh" else f"source {quoted}")
    except OSError as error:
        raise fail(f"cannot write {error.filename} ({error.strerror}).", EXIT_USAGE) from error
    click.echo(f"wrote {script}; Tab completion is available in new {shell} sessions")


def _append_line_if_missing(path: Path, line: str) -> None:
    """Append a line to a file of any encoding, unless the file already contains the line. Raises OSError."""
    content, encoded = path.read_bytes() if path.exists() else b"", os.fsencode(line)
    if encoded not in content:
        with path.open("ab") as file:
            file.write((b"\n" if content and not content.endswith(b"\n") else b"") + encoded + b"\n")
