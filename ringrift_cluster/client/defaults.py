"""The default cluster address and credentials that CLI commands use when no options specify them."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

DEFAULT_API = "http://127.0.0.1:8770"
#: Environment variables that hold a token. With the suffix _FILE, each holds the path of a token file instead.
TOKEN_VARIABLES = ["RINGRIFT_AUTH_TOKEN", "RINGRIFT_CLUSTER_AUTH_TOKEN"]
#: Environment variables that select the cluster and the credentials for CLI commands.
CONNECTION_VARIABLES = (
    "RINGRIFT_API",
    "RINGRIFT_TLS_CA",
    *TOKEN_VARIABLES,
    *(f"{name}_FILE" for name in TOKEN_VARIABLES),
)


def build_other_cluster_env_warning() -> str:
    """Return a warning if environment variables point commands at another cluster, or an empty string otherwise."""
    variables = [name for name in CONNECTION_VARIABLES if os.environ.get(name)]
    return (
        f"commands in this shell connect to another cluster; to use the new cluster, run: unset {' '.join(variables)}"
        if variables
        else ""
    )


class SavedClusterDirectory:
    """The directory where `fleet create` stores a cluster's addresses and credentials for use by later commands."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        #: The directory with the CA and the certificates, in the layout that `cluster certs` expects.
        self.certs_dir = folder / "certs"
        self.ca_cert_path = self.certs_dir / "ca.crt"
        #: The CA certificate for browsers, which is valid only for the voters.
        self.browser_ca_cert_path = folder / "browser.crt"
        self.root_token_path = folder / "root-token"
        #: The file that contains the operator's token.
        self.operator_token_path = folder / "token"
        #: The file that lists the voters. It is written before the first voter starts.
        self.voter_list_path = folder / "voters"
        #: The file with the voters' API addresses, which commands use. It is written once the voters are running.
        self.api_addresses_path = folder / "api"
        #: The file with a copy of the inventory, which `fleet` commands use while the cluster is down.
        self.inventory_path = folder / "machines.json"
        #: The file with the SSH host keys that the operator has accepted and that the inventory may lack.
        self.accepted_host_keys_path = folder / "host-keys.json"
        #: The file that exists while a `fleet restore` is unfinished.
        self.restore_progress_path = folder / "restore.json"
        #: The file that exists while `fleet update` has paused or stopped a cluster to upgrade it.
        self.upgrade_progress_path = folder / "upgrade.json"
        #: The file with the installations that `fleet uninstall --all` has begun to delete.
        self.uninstall_progress_path = folder / "uninstall.json"
        #: The file with the address that responded after another address had failed.
        self.last_api_address_path = folder / "last-api"

    @classmethod
    def for_current_user(cls) -> SavedClusterDirectory:
        """Return the current user's cluster directory. Raises RuntimeError if the user has no home directory."""
        return cls(Path(os.environ.get("RINGRIFT_HOME") or "~/.config/ringrift").expanduser())

    def read_api_addresses(self) -> str:
        """Return the saved API addresses, or an empty string if no cluster has been created."""
        try:
            return self.api_addresses_path.read_text(encoding="utf-8").strip()
        except OSError:
            return ""

    def save_api_addresses(self, urls: Iterable[str]) -> None:
        """Save the API addresses that commands connect to by default. Raises OSError."""
        # Imported lazily, because every command loads this module and few commands write the file.
        from executors.storage.durable_files import write_atomically

        write_atomically(self.api_addresses_path, ",".join(urls).encode())


def find_saved_cluster() -> SavedClusterDirectory | None:
    """Return the cluster that this user created with `fleet create`, or None if there is none."""
    try:
        cluster = SavedClusterDirectory.for_current_user()
    except RuntimeError:
        return None
    return cluster if cluster.read_api_addresses() else None
