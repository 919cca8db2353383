"""Connects the machine runner to the operator: their SSH configuration, the output and the host key prompt."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.ssh import SshAccessOptions

KNOWN_HOSTS = Path("~/.ssh/known_hosts")
SSH_CONFIG = Path("~/.ssh/config")


@dataclass(frozen=True)
class TerminalReporter:
    """Prints results to stdout as text or JSON, and progress and notices to stderr."""

    as_json: bool

    def report_result(self, value: object, text: str) -> None:
        emit(value, self.as_json, lambda _: [text])

    def report_progress(self, machine_name: str, message: str) -> None:
        click.echo(f"{machine_name}: {message}", err=True)

    def report_notice(self, message: str) -> None:
        print_text(message, err=True)


def build_ssh_access(folder: str, python: str, key_file: Path | None) -> SshAccessOptions:
    """Build the SSH access options. Exit with an error if known_hosts cannot be read."""
    from ringrift_cluster.extensions.ssh_client import known_hosts

    path = KNOWN_HOSTS.expanduser()
    known_hosts_path = path if path.exists() else None
    try:
        for warning in known_hosts.list_warnings_for_skipped_lines(known_hosts_path):
            click.echo(f"ringrift-node: {warning}", err=True)
    except OSError as error:
        raise fail(f"{path} cannot be read ({error.strerror}).", EXIT_USAGE) from error
    return SshAccessOptions(folder, python, key_file, known_hosts_path, SSH_CONFIG.expanduser())


def make_host_key_prompt(*, accept_new: bool) -> Callable[[Sequence[NamedMachine]], bool] | None:
    """Return the function that confirms new host keys, or None without both `accept_new` and a terminal."""
    if accept_new or sys.stdin.isatty():
        return partial(_confirm_host_keys, accept_new=accept_new)
    return None


def _confirm_host_keys(targets: Sequence[NamedMachine], *, accept_new: bool) -> bool:
    for target in targets:
        fingerprint = _format_key_fingerprint(target.machine.host_key)
        print_text(f"{target.name}: {target.machine.address} presents the unknown host key {fingerprint}", err=True)
    return accept_new or click.confirm("Do you trust these keys?", err=True)


def _format_key_fingerprint(key: str) -> str:
    """Return a public key's algorithm and fingerprint, as `ssh` and cloud providers display them."""
    import asyncssh

    public_key = asyncssh.import_public_key(key)
    return f"{public_key.get_algorithm()} {public_key.get_fingerprint()}"
