"""Options that several `fleet` commands share."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Self

from ringrift_cluster.cli.core.parameters import Option

if TYPE_CHECKING:
    from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner

Parallel = Annotated[
    int, Option("--max-parallel", help="Maximum number of machines to process at once.", min=1, max=100)
]
KeyFile = Annotated[
    Path | None, Option(help="SSH private key. Default: the machine's configured key, the SSH agent, or ~/.ssh/id_*.")
]
SettingFiles = Annotated[
    list[str] | None,
    Option("--file", help="Upload a local file for a node setting, as NAME=PATH. {name} expands to the node ID."),
]
AcceptNew = Annotated[
    bool, Option("--accept-new", help="Trust the SSH host keys of unknown machines without prompting.")
]
Folder = Annotated[
    str,
    Option("--dir", help="Installation directory on the machines. Default: the current one, or ~/.ringrift-node."),
]
Python = Annotated[str, Option(help="Python interpreter (3.14 or 3.15) on the machines. Default: Python 3.14.")]
Extra = Annotated[str, Option(help="Package extras to install, such as workloads (torch) or s3.")]
FirstRelease = Annotated[
    str,
    Option(
        "--to",
        help="Wheel file or Git commit to install. Default: the installed release; for a new node, that of this CLI.",
    ),
]
CaKey = Annotated[
    Path | None, Option(help="Private key of the cluster's CA. Default: certs/ca.key in ~/.config/ringrift.")
]
NodeSettings = Annotated[list[str] | None, Option("--set", help="Node setting for the new voters, as NAME=VALUE.")]


@dataclass(frozen=True)
class SshOptions:
    """The options of every command that logs in to machines."""

    folder: Folder = ""
    python: Python = ""
    key_file: KeyFile = None
    accept_new: AcceptNew = False
    forget_host_key: Annotated[
        list[str] | None,
        Option(help="Forget the recorded SSH host key of this machine, because the key has changed. May be repeated."),
    ] = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        pass

    def build_runner(self, *, as_json: bool, max_parallel: int | None = None) -> MachineRunner:
        """Build a runner that logs in with these options and prints to the terminal."""
        # Imported here because the commands that do not log in should not load the SSH modules.
        from ringrift_cluster.client.defaults import SavedClusterDirectory
        from ringrift_cluster.extensions.ssh_fleet.accepted_host_keys import AcceptedHostKeys
        from ringrift_cluster.extensions.ssh_fleet.commands import terminal
        from ringrift_cluster.extensions.ssh_fleet.runner import MAX_PARALLEL, MachineRunner

        return MachineRunner(
            access=terminal.build_ssh_access(self.folder, self.python, self.key_file),
            reporter=terminal.TerminalReporter(as_json),
            accepted_host_keys=AcceptedHostKeys(SavedClusterDirectory.for_current_user().accepted_host_keys_path),
            confirm_host_keys=terminal.make_host_key_prompt(accept_new=self.accept_new),
            reinstalled_names=self.forget_host_key or (),
            max_parallel=max_parallel or MAX_PARALLEL,
        )
