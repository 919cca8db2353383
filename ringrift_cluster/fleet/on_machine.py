"""The part of the remote program that installs, starts and restarts a node. `maintenance` has the entry point.

It requires Python 3.11 or newer, and uses only the standard library and the modules that are sent with it, such as
`node_service` and `libraries`. All of a node's files are in one directory:

    python-3.14/       an interpreter, if the machine has no suitable one (see `private_python`)
    env/               a virtual environment with the dependencies, including torch if it was requested
    env-3.14/          the same for the releases for which the Python of env/ is too old
    releases/ID/       a virtual environment with one release, which uses the dependencies in one of these two
    current            a link to the release that is started next; its command is current/bin/ringrift-node
    proven             a link to the last release with which the node became ready
    node.toml          the node configuration; the files that it refers to are in the same directory
    data/              the node's data directory
    start              the script that starts the node
    keep               the script that restarts the node after a failure, if there is no service manager
"""

from __future__ import annotations

import csv
import errno
import hashlib
import io
import ipaddress
import json
import os
import platform
import shutil
import socket
import ssl
import sys
import time
import tomllib
import urllib.error
import urllib.request
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from executors.storage.publishing import publish_directory, sync_name, withdraw_marker, write_marker
from ringrift_cluster.fleet.installation_damage import RELEASE_MARKER, is_release_intact, list_damaged_packages
from ringrift_cluster.fleet.libraries import VirtualEnvironment, is_environment_too_old
from ringrift_cluster.fleet.node_service import (
    NodeService,
    ServiceFailed,
    lock_installation,
    resolve_node_directory,
    run_command,
    write_installed_file,
)
from ringrift_cluster.fleet.private_python import VERSION as PYTHON_VERSION

#: Number of most recent releases to keep, in addition to the releases that are in use.
RETAINED_RELEASES = 3
FIRST_ENVIRONMENT, UPGRADED_ENVIRONMENT = "env", f"env-{PYTHON_VERSION}"
DEFAULT_PORT = 8770
#: Interval between readiness checks of a starting node.
POLL_INTERVAL_S = 0.2
#: The certificate revocation list. It has no setting, because the node finds it next to the CA certificate.
REVOCATION_LIST = "tls_ca.crl"
COMMAND = """#!/bin/sh
exec "$(dirname "$(readlink -f "$0")")/python" -P -m ringrift_cluster "$@"
"""


def format_toml_value(value: object) -> str:
    """Format a setting's value as TOML. Raises ValueError if TOML cannot represent the value."""
    if isinstance(value, list):
        return f"[{', '.join(map(format_toml_value, value))}]"
    if not isinstance(value, str | bool | int | float):
        raise ValueError(f"invalid setting value {json.dumps(value)}; expected a string, number, boolean or list")
    # JSON strings, numbers and booleans are also valid TOML, except for surrogate pair escapes.
    text = json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    text.encode()
    return {"NaN": "nan", "Infinity": "inf", "-Infinity": "-inf"}.get(text, text)


def choose_bind_address(host: str, ports: Sequence[int]) -> tuple[str, list[int]]:
    """Return the bind address for a node that others reach at `host`, and which of `ports` are already in use.

    The node binds to all interfaces if `host` is not a local address, for example behind a router, or if the machine
    resolves that name to its own loopback address.
    """
    try:
        address = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except OSError:
        address = ""
    is_usable = host in ("localhost", address) or (address and not ipaddress.ip_address(address).is_loopback)
    if not is_usable or _try_to_listen(address, 0):
        host = address = "::" if ":" in address else "0.0.0.0"  # noqa: S104 - protected by TLS and tokens
    return host, [port for port in ports if _try_to_listen(address, port) == errno.EADDRINUSE]


def _try_to_listen(address: str, port: int) -> int:
    """Try to listen on an address and port. Return the error number, or 0 on success."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
            probe.listen()
        except OSError as error:
            return error.errno or -1
    return 0


def make_unverified_tls_context() -> ssl.SSLContext:
    """Return a TLS context for probes, which send no secret. A node's certificate may be expired or for other hosts."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def describe_missing_node(folder: str, name: str) -> str:
    return (
        f"no node is installed in {folder}; if the node is in another directory, specify it with --dir; "
        f"otherwise run `ringrift-node fleet install {name}`"
    )


class NodeInstallation:
    """The installation directory of one node."""

    def __init__(self, root: str, name: str) -> None:
        self.name = name
        self.folder = resolve_node_directory(root, name)
        self.current = self.folder / "current"
        self.proven = self.folder / "proven"
        #: This marker file exists while the node must be restarted to apply new settings.
        self.unapplied = self.folder / "unapplied"
        self.service = NodeService(self.folder, name)

    def get_current_release_id(self) -> str:
        """Return the ID of the running release, or else of the release that starts next, or an empty string."""
        if not self.current.is_symlink():
            return ""
        try:
            python = Path(
                os.fsdecode(Path(f"/proc/{self.service.get_node_pid()}/cmdline").read_bytes().split(b"\0")[0])
            )
        except OSError:
            python = Path()
        # The executable is releases/ID/bin/python, except while the start script is still running.
        release = python.parent.parent
        return release.name if release.parent == self._resolve_releases_directory() else self.current.resolve().name

    def _resolve_releases_directory(self) -> Path:
        """Return the releases directory with symbolic links resolved, as it appears in a node's command line."""
        return (self.folder / "releases").resolve()

    def _set_release_symlink(self, link: Path, release: str) -> None:
        new = link.with_name(f"{link.name}.new")
        new.unlink(missing_ok=True)
        new.symlink_to(f"releases/{release}")
        new.replace(link)
        sync_name(link)

    def _require_restart(self) -> None:
        write_marker(self.unapplied, b"")

    # --- Request handlers ---------------------------------------------------------------------------

    def collect_machine_info(
        self, files: Mapping[str, bytes], host: str = "", ports: Sequence[int] = ()
    ) -> dict[str, Any]:
        """Describe the machine and any existing installation, and choose the bind address for a voter at `host`."""
        bind, ports_in_use = choose_bind_address(host, ports) if host else ("", [])
        settings = self._read_settings_if_installed()
        return {
            "python": platform.python_version(),
            "platform": f"{sys.platform}-{platform.machine()}",
            "service": self.service.kind,
            "folder": str(self.folder),
            "release": self.get_current_release_id(),
            # A damaged release cannot be kept, so `fleet install` sends its own.
            "next_release": self.current.resolve().name if is_release_intact(self.current) else "",
            "node_token": read_optional_text(self._get_data_dir() / "node-token"),
            "has_root_token": "auth_token_file" in settings or "auth_token" in settings,
            "pid": self.service.get_node_pid() if self.current.is_symlink() else 0,
            "authority": self._hash_ca_certificate(),
            "bind": bind,
            "taken": ports_in_use,
        }

    def _hash_ca_certificate(self) -> str:
        """Return the SHA-256 digest of the node's CA certificate, which identifies its cluster, or an empty string."""
        try:
            return hashlib.sha256(Path(self._read_settings_if_installed()["tls_ca"]).read_bytes()).hexdigest()
        except (KeyError, OSError):
            return ""

    def install_release(
        self, files: Mapping[str, bytes], wheel: str, release: str, extras: str = "", settings: Any = None
    ) -> dict[str, Any]:
        """Install a release next to the current one, which keeps running. A repeated call does only the missing steps.

        If `wheel` is empty, the release is already installed. A new join token replaces the node's own token. In the
        response, `changed` is true if the node must be restarted to apply its settings.
        """
        if not settings and not (self.folder / "node.toml").exists():
            raise ServiceFailed(describe_missing_node(str(self.folder), self.name))
        self.service.ensure_survives_logout()
        with lock_installation(self.folder):
            if settings is not None and self._write_settings(files, settings):
                self._require_restart()
            if "join_token_file" in files:
                (self._get_data_dir() / "node-token").unlink(missing_ok=True)
            wheel, data = (wheel, files[wheel]) if wheel else self._build_wheel_from_installed_release(release)
            self._install_wheel_as_release(data, wheel, release, extras)
            if self.service.has_outdated_unit() or self.service.is_migrating_to_systemd():
                self._require_restart()
            self.service.install()
            self._delete_old_releases(release)
        return {"changed": self.unapplied.exists()}

    def switch_release(self, files: Mapping[str, bytes], release: str, restart: bool) -> dict[str, Any]:
        """Make a release the current one, and restart the node if `restart` is set.

        In the response, `before` is the release to roll back to: the running release or, if the node does not respond,
        the last release with which it became ready.
        """
        if not (self.folder / "releases" / release / RELEASE_MARKER).exists():
            raise ServiceFailed(f"release {release} is not installed in {self.folder}")
        is_working = not self.current.is_symlink() or self._query_local_node("ready") is not None
        if is_working or not self.proven.is_symlink():
            rollback_release = self.get_current_release_id()
        else:
            rollback_release = self.proven.resolve().name
        self._set_release_symlink(self.current, release)
        if restart:
            self.service.restart()
            self.unapplied.unlink(missing_ok=True)
        return {"before": rollback_release, "service": self.service.kind}

    def poll_readiness(self, files: Mapping[str, bytes], within_s: float = 0.0) -> dict[str, Any]:
        """Return whether the node reports that it is ready, and which release it runs.

        If the node's process is running, wait up to `within_s` seconds for it to become ready. In the response,
        `changed` is true if the node must be restarted to apply its settings.
        """
        deadline = time.monotonic() + within_s
        status = self._probe_readiness()
        first_pid = status["pid"]
        while first_pid > 0 and status["pid"] == first_pid and not status["ready"] and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)  # The node does not announce that it is ready.
            status = self._probe_readiness()
        return status

    def _probe_readiness(self) -> dict[str, Any]:
        response, pid, release = (
            self._query_local_node("ready"),
            self.service.get_node_pid(),
            self.get_current_release_id(),
        )
        is_responding = response is not None and pid > 0
        response = response or {"reason": f"no response from {self._build_local_node_url()}"}
        ready = is_responding and bool(response.get("ready"))
        if ready and self.proven.resolve().name != release:
            self._set_release_symlink(self.proven, release)
        return {
            "ready": ready,
            "reason": response.get("reason", ""),
            "pid": pid,
            "answers": is_responding,
            "release": release,
            "changed": self.unapplied.exists(),
        }

    def _read_settings_if_installed(self) -> dict[str, Any]:
        return self._read_settings() if (self.folder / "node.toml").exists() else {}

    def _get_data_dir(self) -> Path:
        # The node's working directory is its installation directory.
        return self.folder / Path(self._read_settings_if_installed().get("data_dir", "data")).expanduser()

    def _read_settings(self) -> dict[str, Any]:
        """Read the node configuration file. Raises ServiceFailed if it is invalid."""
        path = self.folder / "node.toml"
        text = path.read_text(encoding="utf-8")
        try:
            return tomllib.loads(text)
        except tomllib.TOMLDecodeError as error:
            try:
                # Release 0.2.0 wrote each value as JSON, even if the result was not valid TOML.
                return {
                    name: json.loads(value) for name, _, value in (line.partition(" = ") for line in text.splitlines())
                }
            except ValueError:
                raise ServiceFailed(f"{path} is not valid TOML ({error}); fix the file") from None

    def _build_local_node_url(self) -> str:
        settings = self._read_settings()
        bind = str(settings.get("bind", "127.0.0.1"))
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bind, bind)  # noqa: S104 - only a lookup key
        host = f"[{host}]" if ":" in host else host
        scheme = "https" if "tls_cert" in settings else "http"
        return f"{scheme}://{host}:{settings.get('port', DEFAULT_PORT)}"

    def _query_local_node(self, probe: str) -> dict[str, Any] | None:
        """Return the node's response to a probe, or None if there is no response.

        Raises ServiceFailed if a different node responds.
        """
        url = self._build_local_node_url()
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=make_unverified_tls_context())
        )
        responses = []
        for path in ("health", probe):
            try:
                with opener.open(f"{url}/{path}", timeout=5) as response:
                    responses.append(json.load(response))
            except urllib.error.HTTPError as error:
                responses.append(json.loads(error.read() or b"{}"))
            except (OSError, ValueError):
                return None
        actual_id, expected_id = responses[0].get("node_id", self.name), self._read_settings().get("node_id", self.name)
        if actual_id != expected_id:
            raise ServiceFailed(
                f"another node, {actual_id}, is listening at {url}; choose another port for {self.name} "
                "with --set port=NUMBER"
            )
        return dict(responses[1])

    def read_recent_log(self, files: Mapping[str, bytes]) -> dict[str, Any]:
        """Return the last lines of the node log, followed by an error if the installation is damaged."""
        lines = self.service.read_last_log_lines()
        if not lines and self.service.kind != "process" and self._query_local_node("ready") is None:
            lines = self.service.run_node_to_capture_startup_errors()
        is_release_damaged = self.current.exists() and not is_release_intact(self.current)
        upgraded = self.folder / UPGRADED_ENVIRONMENT
        environment = upgraded if upgraded.exists() else self.folder / FIRST_ENVIRONMENT
        if is_release_damaged or list_damaged_packages(environment):
            lines.append(
                f"ringrift-node: the installation in {self.folder} has empty or missing files; "
                f"repair it with `ringrift-node fleet install {self.name}`"
            )
        return {"lines": lines[-8:]}

    # --- Steps of the `prepare` request -------------------------------------------------------------

    def _write_settings(self, files: Mapping[str, bytes], settings: Mapping[str, Any]) -> bool:
        """Merge new settings and their files into the node configuration. Return whether anything changed."""
        path = self.folder / "node.toml"
        existing = self._read_settings_if_installed()
        changed = False
        merged = {"data_dir": str(self.folder / "data"), **existing, **settings}
        old_address = _find_own_voter_address(existing)
        if old_address and not _find_own_voter_address(merged) and merged.get("bind") in ("0.0.0.0", "::"):  # noqa: S104
            # A former voter that listens on all interfaces took its address from the voter list.
            merged.setdefault("advertise", old_address)
        for name, data in files.items():
            if name == REVOCATION_LIST:
                write_installed_file(self.folder / name, data)
            elif not name.endswith(".whl"):
                changed |= write_installed_file(self.folder / name, data)
                merged[name] = str(self.folder / name)
        # A value of None removes the setting.
        lines = [
            f"{name} = {format_toml_value(value)}\n" for name, value in sorted(merged.items()) if value is not None
        ]
        return write_installed_file(path, "".join(lines).encode()) or changed

    def _install_wheel_as_release(self, data: bytes, wheel: str, release: str, extras: str) -> None:
        release_dir = self.folder / "releases" / release
        environment = self._choose_environment(data)
        self._install_wheel_dependencies(environment, data, wheel, extras)
        if is_release_intact(release_dir):
            return
        if release == self.current.resolve().name:
            self._require_restart()
        withdraw_marker(release_dir / RELEASE_MARKER)
        shutil.rmtree(release_dir, ignore_errors=True)
        python = str(environment / "bin" / "python")
        run_command(python, "-m", "venv", "--without-pip", str(release_dir))
        (site_packages,) = release_dir.glob("lib/python3*/site-packages")
        # A pure-Python wheel can be installed by extracting it into site-packages.
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            archive.extractall(site_packages)
        libraries = run_command(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))")
        # `addsitedir` also processes the .pth files in the shared environment.
        (site_packages / "libraries.pth").write_text(f"import site; site.addsitedir({libraries!a})\n")
        (release_dir / "bin" / "ringrift-node").write_text(COMMAND)
        (release_dir / "bin" / "ringrift-node").chmod(0o755)
        publish_directory(release_dir, marker=release_dir / RELEASE_MARKER)

    def _build_wheel_from_installed_release(self, release: str) -> tuple[str, bytes]:
        """Return the file name and content of a wheel of an installed release, from which pip installs its extras."""
        records = list((self.folder / "releases" / release).glob("lib/python3*/site-packages/*.dist-info/RECORD"))
        if len(records) != 1:
            raise ServiceFailed(f"release {release} in {self.folder} is incomplete; install a release with --to")
        site_packages, buffer = records[0].parent.parent, io.BytesIO()
        with zipfile.ZipFile(buffer, "w", strict_timestamps=False) as archive:
            for name, *_ in csv.reader(records[0].read_text(encoding="utf-8").splitlines()):
                archive.write(site_packages / name, name)
        return f"{records[0].parent.stem}-py3-none-any.whl", buffer.getvalue()

    def _choose_environment(self, wheel_data: bytes) -> Path:
        """Return the environment for a release. One whose Python is too old stays unchanged for a rollback."""
        first, upgraded = self.folder / FIRST_ENVIRONMENT, self.folder / UPGRADED_ENVIRONMENT
        is_first_deleted = upgraded.exists() and not first.exists()
        return upgraded if is_first_deleted or is_environment_too_old(first, wheel_data) else first

    def _install_wheel_dependencies(self, directory: Path, data: bytes, wheel: str, extras: str) -> None:
        environment = VirtualEnvironment(directory, self._get_cuda_visible_devices())
        first_environment = VirtualEnvironment(self.folder / FIRST_ENVIRONMENT, None)
        extras = extras or environment.read_extras() or first_environment.read_extras()
        if environment.unregister_damaged_packages():
            self._require_restart()
        path = self.folder / wheel
        try:
            path.write_bytes(data)
            environment.install(path, extras)
        finally:
            path.unlink(missing_ok=True)

    def _get_cuda_visible_devices(self) -> str | None:
        """Return the setting `gpus` in the format of CUDA_VISIBLE_DEVICES, or None for all GPUs."""
        setting = self._read_settings().get("gpus", "all")
        gpus = setting if isinstance(setting, list) else str(setting).replace(",", " ").split()
        text = ",".join(map(str, gpus))
        return {"all": None, "none": ""}.get(text.lower(), text)

    def _delete_old_releases(self, release: str) -> None:
        """Delete the releases that are neither in use nor among the most recent ones."""
        used = {release, self.get_current_release_id(), self.proven.resolve().name}
        commands = list(list_process_command_lines())
        newest_first = sorted(
            self._resolve_releases_directory().iterdir(), key=lambda path: path.stat().st_mtime, reverse=True
        )
        for path in newest_first[RETAINED_RELEASES:]:
            if path.name not in used and not any(os.fsencode(path) in line for line in commands):
                with suppress(OSError):
                    withdraw_marker(path / RELEASE_MARKER)
                shutil.rmtree(path, ignore_errors=True)


def _find_own_voter_address(settings: Mapping[str, Any]) -> str:
    """Return the HOST:PORT of a node's own entry in its voter list, or an empty string."""
    entries = (str(entry).partition("=") for entry in settings.get("cluster", ()))
    return next((address.partition("/")[0] for name, _, address in entries if name == settings.get("node_id")), "")


def read_optional_text(path: Path) -> str:
    """Return the text of a file without surrounding whitespace, or an empty string if the file does not exist."""
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace").strip()
    except (FileNotFoundError, NotADirectoryError):
        return ""


def list_process_command_lines() -> Iterator[bytes]:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            yield path.read_bytes()
        except OSError:
            continue
