"""The remote program that `fleet` commands send over SSH. It handles one request and uses only the standard library.

It adds the requests that start, stop, restore and uninstall a node to those of `on_machine`.
"""

from __future__ import annotations

import http.client
import json
import os
import shutil
import socket
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import urlsplit

from executors.storage.publishing import publish_directory, sync_name
from ringrift_cluster.fleet.node_service import (
    ServiceFailed,
    handle_request,
    lock_installation,
    require_free_disk_space,
    run_command,
    write_installed_file,
)
from ringrift_cluster.fleet.on_machine import (
    FIRST_ENVIRONMENT,
    POLL_INTERVAL_S,
    REVOCATION_LIST,
    UPGRADED_ENVIRONMENT,
    NodeInstallation,
    list_process_command_lines,
    make_unverified_tls_context,
    read_optional_text,
)
from ringrift_cluster.fleet.private_python import DIRECTORY as PYTHON_DIRECTORY
from ringrift_cluster.fleet.private_python import EARLIER_DIRECTORY as EARLIER_PYTHON_DIRECTORY

PROBE_TIMEOUT_S = 3.0
#: Time that a running node is given to load a new certificate.
RELOAD_TIMEOUT_S = 15.0
#: Time that the helper processes of a stopped node are given to exit.
EXIT_TIMEOUT_S = 10.0
UPLOADED_BACKUP = "restore.backup"
#: This file in the Raft directory names the `fleet restore` that created the log.
RESTORE_ID = "restore-id"
#: This marker file identifies a directory that has only the data of an uninstalled node.
UNINSTALLED = "uninstalled"
#: The entries of a node's directory that `uninstall` always deletes, and those that it deletes only with `purge`.
PROGRAM_ENTRIES = (
    *("current", "current.new", "proven", "proven.new", "releases", "start", "keep", "keep.pid"),
    *("keep.log", "node.pid", "unapplied", "node.toml.new", UPLOADED_BACKUP, REVOCATION_LIST),
    *("start.new", "keep.new", "unapplied.partial"),
    *(FIRST_ENVIRONMENT, UPGRADED_ENVIRONMENT, EARLIER_PYTHON_DIRECTORY, PYTHON_DIRECTORY),
)
DATA_ENTRIES = ("data", "node.log", "node.log.1")


def may_be_running_voter(host: str, port: int) -> bool:
    """Check whether an address accepts connections and does not identify itself as a follower.

    A hung process counts as a voter, because it may resume.
    """
    try:
        socket.create_connection((host, port), PROBE_TIMEOUT_S).close()
    except OSError:
        return False
    for connection in (
        http.client.HTTPSConnection(host, port, timeout=PROBE_TIMEOUT_S, context=make_unverified_tls_context()),
        http.client.HTTPConnection(host, port, timeout=PROBE_TIMEOUT_S),
    ):
        with closing(connection), suppress(OSError, http.client.HTTPException, ValueError, LookupError, TypeError):
            connection.request("GET", "/health")
            return bool(json.load(connection.getresponse())["role"] != "follower")
    return True


def find_responding_voters(addresses: Sequence[Sequence[Any]]) -> list[tuple[str, int]]:
    """Return the (host, port) pairs at which a voter may be running."""
    with ThreadPoolExecutor(16) as pool:
        results = pool.map(lambda address: may_be_running_voter(*address), addresses)
        return [(host, port) for (host, port), responds in zip(addresses, results, strict=True) if responds]


def _delete_file_or_directory(path: Path) -> None:
    """Delete a file or directory. A symbolic link is deleted without its target."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


class NodeMaintenanceHandler(NodeInstallation):
    """The installation directory of one node, with the requests that maintain it."""

    def _is_installed(self) -> bool:
        """Check whether `fleet install` has configured a node here. A manual deployment has no lock file."""
        return (self.folder / "node.toml").is_file() and (self.folder / "lock").is_file()

    def _require_installed(self) -> None:
        if not self._is_installed():
            raise ServiceFailed(
                f"no node is installed in {self.folder}; run `ringrift-node fleet install {self.name}`, or specify the "
                "node's directory with --dir"
            )

    def _get_path_from_setting(self, name: str) -> Path | None:
        value = self._read_settings_if_installed().get(name)
        return self.folder / Path(value).expanduser() if value else None

    def collect_installation_info(self, files: Mapping[str, bytes]) -> dict[str, Any]:
        """Describe the installation. The response contains no secret."""
        settings, raft = self._read_settings_if_installed(), self._get_data_dir() / "raft"
        cluster = settings.get("cluster", [])
        return {
            "folder": str(self.folder),
            "installed": self._is_installed(),
            "has_leftovers": (self.folder / UNINSTALLED).exists(),
            "node_id": settings.get("node_id", self.name),
            "running": self._is_installed() and self.service.get_node_pid() > 0,
            "release": self.current.resolve().name if self.current.is_symlink() else "",
            "has_raft_log": raft.is_dir() and any(raft.iterdir()),
            "restore_id": read_optional_text(raft / RESTORE_ID),
            "has_certificate": "tls_cert" in settings,
            "has_root_token": "auth_token_file" in settings,
            "authority": read_optional_text(ca) if (ca := self._get_path_from_setting("tls_ca")) else "",
            "cluster": cluster.replace(",", " ").split() if isinstance(cluster, str) else cluster,
            "port": settings.get("port", 0),
            "raft_port": settings.get("raft_port", 0),
        }

    def probe_voter_addresses(self, files: Mapping[str, bytes], addresses: Sequence[Sequence[Any]]) -> dict[str, Any]:
        """Return the addresses at which this machine can reach a voter."""
        return {"responding": find_responding_voters(addresses)}

    def read_root_token(self, files: Mapping[str, bytes]) -> dict[str, Any]:
        """Return the node's root token under the key `token`. The value is empty if the node has no root token."""
        return {"token": read_optional_text(path) if (path := self._get_path_from_setting("auth_token_file")) else ""}

    def verify_release(self, files: Mapping[str, bytes], release: str) -> dict[str, Any]:
        """Raise ServiceFailed unless an installed release runs on this machine."""
        self._run_release_command(release, "serve", "--help")
        return {}

    def _run_release_command(self, release: str, *arguments: str) -> None:
        python = self.folder / "releases" / release / "bin" / "python"
        run_command(str(python), "-P", "-X", "utf8", "-m", "ringrift_cluster", *arguments)

    def start_node(self, files: Mapping[str, bytes]) -> dict[str, Any]:
        """Start the node with its installed release and settings, unless it is running."""
        self._require_installed()
        if not self.current.is_symlink():
            raise ServiceFailed(f"the installation is incomplete; run `ringrift-node fleet install {self.name}`")
        with lock_installation(self.folder):
            if is_stopped := not self.service.get_node_pid():
                self.service.install()
                self.service.restart()
                self.unapplied.unlink(missing_ok=True)
        return {"started": is_stopped, "release": self.get_current_release_id()}

    def stop_node(self, files: Mapping[str, bytes], archive_log: bool = False) -> dict[str, Any]:
        """Stop the node. With `archive_log`, rename its Raft directory so that it starts as a follower."""
        self.service.stop()
        raft = self._get_data_dir() / "raft"
        if not (archive_log and raft.is_dir()):
            return {"archive": ""}
        archive = raft.with_name(f"raft.removed-{time.strftime('%Y%m%d-%H%M%S')}-{os.urandom(2).hex()}")
        raft.rename(archive)
        sync_name(archive)
        return {"archive": str(archive)}

    def write_voter_list(self, files: Mapping[str, bytes], voters: Sequence[str]) -> dict[str, Any]:
        """Write the voter list. The node needs no restart, because it reads the list only to find the cluster."""
        if self._is_installed():
            with lock_installation(self.folder):
                self._write_settings({}, {"cluster": list(voters)})
        return {}

    def replace_certificates(self, files: Mapping[str, bytes]) -> dict[str, Any]:
        """Replace the files `tls_key`, `tls_cert` and the revocation list, if given. The node keeps running.

        Raises ServiceFailed if a running node does not load the new certificate.
        """
        self._require_installed()
        with lock_installation(self.folder):
            for name in ("tls_key", "tls_cert"):
                if name in files and (path := self._get_path_from_setting(name)):
                    write_installed_file(path, files[name])
            if REVOCATION_LIST in files and (ca := self._get_path_from_setting("tls_ca")):
                write_installed_file(ca.with_suffix(".crl"), files[REVOCATION_LIST])
        deadline = time.monotonic() + RELOAD_TIMEOUT_S
        while (
            "tls_cert" in files and self.service.get_node_pid() and not self._is_serving_certificate(files["tls_cert"])
        ):
            if time.monotonic() > deadline:
                raise ServiceFailed(
                    "the node has the new certificate but does not use it; `ringrift-node status` shows the reason"
                )
            time.sleep(POLL_INTERVAL_S)  # The node checks its certificate files only periodically.
        return {"running": self.service.get_node_pid() > 0}

    def _is_serving_certificate(self, certificate: bytes) -> bool:
        url = urlsplit(self._build_local_node_url())
        try:
            presented = ssl.get_server_certificate((url.hostname or "", url.port or 0), timeout=PROBE_TIMEOUT_S)
        except OSError:
            return False
        return presented.split() == certificate.decode().split()

    def store_backup_part(self, files: Mapping[str, bytes], offset: int, size: int) -> dict[str, Any]:
        """Store one part of a backup that has `size` bytes."""
        path = self.folder / UPLOADED_BACKUP
        if not offset:
            path.unlink(missing_ok=True)
            require_free_disk_space(self.folder, 2 * size)  # The backup and its extracted files.
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.seek(offset)
            file.write(files["part"])
        return {}

    def restore_uploaded_backup(
        self, files: Mapping[str, bytes], release: str, voter: str, restore_id: str
    ) -> dict[str, Any]:
        """Restore the uploaded backup as the cluster of `voter`. If that fails, the old Raft log stays in place."""
        backup, data_dir = self.folder / UPLOADED_BACKUP, self._get_data_dir()
        with lock_installation(self.folder):
            archive = self.stop_node({}, archive_log=True)["archive"]
            try:
                options = ("--data-dir", str(data_dir), "--cluster", voter, "--tls")
                self._run_release_command(release, "cluster", "restore", str(backup), *options)
            except (ServiceFailed, OSError):
                if archive and not (data_dir / "raft").exists():
                    publish_directory(Path(archive), rename_to=data_dir / "raft")
                raise
            finally:
                backup.unlink(missing_ok=True)
            publish_directory(data_dir / "raft", marker=data_dir / "raft" / RESTORE_ID, content=restore_id.encode())
        return {"archive": archive}

    def uninstall_node(self, files: Mapping[str, bytes], setting_names: Sequence[str], purge: bool) -> dict[str, Any]:
        """Delete a stopped node's service, programs and secrets, and with `purge` its data. Other files are kept.

        An uploaded file has the name of its setting. The response lists the paths that remain.
        """
        if not (self._is_installed() or (self.folder / UNINSTALLED).exists()):
            self._require_installed()
        with lock_installation(self.folder):
            self._require_node_and_jobs_stopped()
            outside = self._list_paths_outside_installation()
            (self.folder / UNINSTALLED).touch()
            self.service.uninstall()
            for name in ("node-token", "node-token.draft"):
                if self._get_data_dir().is_dir():
                    _delete_file_or_directory(self._get_data_dir() / name)
            for name in (*setting_names, *(f"{name}.new" for name in setting_names)):
                if not (self.folder / name).is_dir():
                    _delete_file_or_directory(self.folder / name)
            # The configuration is deleted last, so that an interrupted request can be repeated.
            for name in (*PROGRAM_ENTRIES, *(DATA_ENTRIES if purge else ()), "node.toml", "lock"):
                _delete_file_or_directory(self.folder / name)
        kept = sorted(path for path in self.folder.iterdir() if path.name != UNINSTALLED)
        if not kept:
            _delete_file_or_directory(self.folder / UNINSTALLED)
            with suppress(OSError):  # The directory may be a mount point or a symbolic link.
                self.folder.rmdir()
        return {"kept": list(dict.fromkeys(map(str, (*kept, *outside))))}

    def _require_node_and_jobs_stopped(self) -> None:
        """Raise ServiceFailed if the node or one of its jobs is running."""
        releases = os.fsencode(f"{self._resolve_releases_directory()}/")
        deadline = time.monotonic() + EXIT_TIMEOUT_S
        while any(releases in line for line in list_process_command_lines()):
            if time.monotonic() > deadline:
                raise ServiceFailed(
                    f"processes of the node in {self.folder} are still running, so nothing was deleted; start the "
                    "node and stop it with its jobs, or end these processes, and try again"
                )
            time.sleep(POLL_INTERVAL_S)  # Poll, because these processes are not our children.

    def _list_paths_outside_installation(self) -> list[Path]:
        """Return the data directory and the files of the settings that are not in the installation directory."""
        names = [name for name in self._read_settings_if_installed() if name.endswith("_file") or name == "tls_key"]
        paths = [path.resolve() for path in (self._get_data_dir(), *map(self._get_path_from_setting, names)) if path]
        return [path for path in paths if path.exists() and not path.is_relative_to(self.folder.resolve())]


#: The handler of each request. It receives the uploaded files and the fields of the request.
REQUEST_HANDLERS: dict[str, Callable[..., dict[str, Any]]] = {
    "look": NodeMaintenanceHandler.collect_machine_info,
    "prepare": NodeMaintenanceHandler.install_release,
    "verify": NodeMaintenanceHandler.verify_release,
    "switch": NodeMaintenanceHandler.switch_release,
    "ready": NodeMaintenanceHandler.poll_readiness,
    "log": NodeMaintenanceHandler.read_recent_log,
    "inspect": NodeMaintenanceHandler.collect_installation_info,
    "probe": NodeMaintenanceHandler.probe_voter_addresses,
    "root_token": NodeMaintenanceHandler.read_root_token,
    "start": NodeMaintenanceHandler.start_node,
    "stop": NodeMaintenanceHandler.stop_node,
    "set_voters": NodeMaintenanceHandler.write_voter_list,
    "certificates": NodeMaintenanceHandler.replace_certificates,
    "upload": NodeMaintenanceHandler.store_backup_part,
    "restore": NodeMaintenanceHandler.restore_uploaded_backup,
    "uninstall": NodeMaintenanceHandler.uninstall_node,
}


def dispatch_request(files: Mapping[str, bytes], op: str, root: str, name: str, **fields: Any) -> dict[str, Any]:
    """Handle one request for the node `name` in the directory `root`."""
    return REQUEST_HANDLERS[op](NodeMaintenanceHandler(root, name), files, **fields)


def main(stream: BinaryIO) -> None:
    """Handle the request in a stream and print the response."""
    handle_request(stream, dispatch_request)
