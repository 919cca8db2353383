"""The program that installs, starts and restarts a node on its machine. It is sent over SSH and answers one request.

It uses `node_service` and `libraries`, which are sent with it, the standard library, and Python 3.11 or newer.
All that a node needs lies in one directory:

    python/            an interpreter, if the machine has no suitable one (see `private_python`)
    env/               a virtual environment with the libraries, and with torch where it was asked for
    releases/ID/       a virtual environment with one release, which finds the libraries in env/
    current            a link to the release that is started next
    proven             a link to the last release with which the node became ready
    node.toml          settings; the files that they name lie beside it
    data/              the node's data directory
    start, keep        start the node; start it again after a failure, where no service manager does that
"""

from __future__ import annotations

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
from pathlib import Path
from typing import Any, BinaryIO

from ringrift_cluster.fleet.libraries import VirtualEnvironment
from ringrift_cluster.fleet.node_service import (
    Service,
    ServiceFailed,
    answer_request,
    installation_lock,
    node_folder,
    run,
)

#: releases that are kept beside those in use
KEPT = 3
DEFAULT_PORT = 8770
#: between two looks at a node that becomes ready
LOOK_S = 0.2


def toml(value: object) -> str:
    """A setting's value in TOML. Raises ValueError when it has none there."""
    if isinstance(value, list):
        return f"[{', '.join(map(toml, value))}]"
    if not isinstance(value, str | bool | int | float):
        raise ValueError(f"{json.dumps(value)} is no value of a setting")
    # JSON's texts, numbers and flags are TOML's too, but for its way to write characters as pairs of numbers.
    text = json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    text.encode()
    return {"NaN": "nan", "Infinity": "inf", "-Infinity": "-inf"}.get(text, text)


def listening_place(host: str, ports: Sequence[int]) -> tuple[str, list[int]]:
    """Where a node listens that others reach at a host, and which of its ports are taken there.

    On all addresses, where the machine itself does not have that one, as behind a router, or takes the name for its
    own loopback.
    """
    try:
        address = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except OSError:
        address = ""
    is_others = host in ("localhost", address) or (address and not ipaddress.ip_address(address).is_loopback)
    if not is_others or _trouble(address, 0):
        host = address = "::" if ":" in address else "0.0.0.0"  # noqa: S104 - with certificates and tokens
    return host, [port for port in ports if _trouble(address, port) == errno.EADDRINUSE]


def _trouble(address: str, port: int) -> int:
    """The number of the error with which nobody can listen there; 0 when it works."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
            probe.listen()
        except OSError as error:
            return error.errno or -1
    return 0


class Installation:
    """One node's directory."""

    def __init__(self, root: str, name: str) -> None:
        self.name = name
        self.folder = node_folder(root, name)
        self.current = self.folder / "current"
        self.proven = self.folder / "proven"
        #: there while the settings are newer than the process of the node
        self.unapplied = self.folder / "unapplied"
        self.service = Service(self.folder, name)

    def release(self) -> str:
        """The id of the release that runs, else of the one that is started next; empty when there is none."""
        if not self.current.is_symlink():
            return ""
        try:
            python = Path(os.fsdecode(Path(f"/proc/{self.service.pid()}/cmdline").read_bytes().split(b"\0")[0]))
        except OSError:
            python = Path()
        # releases/ID/bin/python; another program while it is being started
        release = python.parent.parent
        return release.name if release.parent == self._releases() else self.current.resolve().name

    def _releases(self) -> Path:
        """Where the releases are as the command line of a node names it, without links."""
        return (self.folder / "releases").resolve()

    def _point(self, link: Path, release: str) -> None:
        new = link.with_name(f"{link.name}.new")
        new.unlink(missing_ok=True)
        new.symlink_to(f"releases/{release}")
        new.replace(link)

    # --- requests -----------------------------------------------------------------------------------

    def do_look(self, files: Mapping[str, bytes], host: str = "", ports: Sequence[int] = ()) -> dict[str, Any]:
        """What is here already, and where a voter would listen that others reach at a host."""
        bind, taken = listening_place(host, ports) if host else ("", [])
        return {
            "python": platform.python_version(),
            "platform": f"{sys.platform}-{platform.machine()}",
            "service": self.service.kind,
            "folder": str(self.folder),
            "release": self.release(),
            "joined": (self.folder / "data" / "node-token").exists(),
            "pid": self.service.pid() if self.current.is_symlink() else 0,
            "authority": self._authority(),
            "bind": bind,
            "taken": taken,
        }

    def _authority(self) -> str:
        """The digest of the authority that the node trusts, which is its cluster's own; empty without one."""
        settings = self._settings() if (self.folder / "node.toml").exists() else {}
        try:
            return hashlib.sha256(Path(settings["tls_ca"]).read_bytes()).hexdigest()
        except (KeyError, OSError):
            return ""

    def do_prepare(
        self, files: Mapping[str, bytes], wheel: str, release: str, extras: str = "", settings: Any = None
    ) -> dict[str, Any]:
        """Install a release beside the present one, which goes on. Repeated, it does what is missing.

        `changed`: the node has to be restarted to take its settings.
        """
        if not settings and not (self.folder / "node.toml").exists():
            raise ServiceFailed(
                f"no node is installed in {self.folder}; name the directory with --dir if it is in another one, "
                f"else run `ringrift-node fleet install {self.name}`"
            )
        self.service.check_logout()
        with installation_lock(self.folder):
            if settings is not None and self._write_settings(files, settings):
                self.unapplied.touch()
            self._write_release(files[wheel], wheel, release, extras)
            self.service.install()
            self._delete_old(release)
            if self.service.is_moving():
                self.unapplied.touch()
        return {"changed": self.unapplied.exists()}

    def do_switch(self, files: Mapping[str, bytes], release: str, restart: bool) -> dict[str, Any]:
        """Make a release the current one, and perhaps restart the node into it.

        Answers with the one to go back to: the one that runs, or if that does not work the last one that did.
        """
        if not (self.folder / "releases" / release / "complete").exists():
            raise ServiceFailed(f"release {release} is not installed in {self.folder}")
        works = not self.current.is_symlink() or self._ask("ready") is not None
        before = self.release() if works or not self.proven.is_symlink() else self.proven.resolve().name
        self._point(self.current, release)
        if restart:
            self.service.restart()
            self.unapplied.unlink(missing_ok=True)
        return {"before": before, "service": self.service.kind}

    def do_ready(self, files: Mapping[str, bytes], within_s: float = 0.0) -> dict[str, Any]:
        """Whether the node takes traffic, as it says itself, and with which release.

        With `within_s` it waits so long for a process that is there to become ready. `changed`: the node has to be
        restarted to take its settings.
        """
        deadline = time.monotonic() + within_s
        found = first = self._readiness()
        while not found["ready"] and found["pid"] == first["pid"] > 0 and time.monotonic() < deadline:
            time.sleep(LOOK_S)
            found = self._readiness()
        return found

    def _readiness(self) -> dict[str, Any]:
        said, pid, release = self._ask("ready"), self.service.pid(), self.release()
        answers = said is not None and pid > 0
        said = said or {"reason": f"it does not answer at {self._url()}"}
        ready = answers and bool(said.get("ready"))
        if ready and self.proven.resolve().name != release:
            self._point(self.proven, release)
        return {
            "ready": ready,
            "reason": said.get("reason", ""),
            "pid": pid,
            "answers": answers,
            "release": release,
            "changed": self.unapplied.exists(),
        }

    def _settings(self) -> dict[str, Any]:
        """The settings of the node, as they are. Raises Failed."""
        path = self.folder / "node.toml"
        text = path.read_text(encoding="utf-8")
        try:
            return tomllib.loads(text)
        except tomllib.TOMLDecodeError as error:
            try:
                # 0.2.0 wrote each value as JSON, also where TOML has no such thing.
                return {
                    name: json.loads(value) for name, _, value in (one.partition(" = ") for one in text.splitlines())
                }
            except ValueError:
                raise ServiceFailed(f"the settings {path} are no TOML ({error}); mend them") from None

    def _url(self) -> str:
        settings = self._settings()
        bind = str(settings.get("bind", "127.0.0.1"))
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bind, bind)  # noqa: S104 - where it listens is its own affair
        host = f"[{host}]" if ":" in host else host
        scheme = "https" if "tls_cert" in settings else "http"
        return f"{scheme}://{host}:{settings.get('port', DEFAULT_PORT)}"

    def _ask(self, probe: str) -> dict[str, Any] | None:
        """What the node answers to a probe; None when nobody does. Raises Failed when it is another node."""
        url = self._url()
        # It is this machine's own node, and its certificate may be for other names.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        direct = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        said = []
        for path in ("health", probe):
            try:
                with direct.open(f"{url}/{path}", timeout=5) as answer:
                    said.append(json.load(answer))
            except urllib.error.HTTPError as error:
                said.append(json.loads(error.read() or b"{}"))
            except (OSError, ValueError):
                return None
        other, own = said[0].get("node_id", self.name), self._settings().get("node_id", self.name)
        if other != own:
            raise ServiceFailed(
                f"another node, {other}, listens at {url}; give {self.name} a port of its own: --set port=NUMBER"
            )
        return dict(said[1])

    def do_log(self, files: Mapping[str, bytes]) -> dict[str, Any]:
        """The last lines that the node wrote."""
        lines = self.service.journal()
        if not lines and self.service.kind != "process" and self._ask("ready") is None:
            lines = self.service.watch_start()
        return {"lines": lines[-8:]}

    # --- parts of `prepare` -------------------------------------------------------------------------

    def _write_settings(self, files: Mapping[str, bytes], settings: Mapping[str, Any]) -> bool:
        """Settings that are given win over those that are there. Returns whether something is different now."""
        path = self.folder / "node.toml"
        known = self._settings() if path.exists() else {}
        changed = False
        merged = {**known, "data_dir": str(self.folder / "data"), **settings}
        for name, data in files.items():
            if not name.endswith(".whl"):
                changed |= _write(self.folder / name, data)
                merged[name] = str(self.folder / name)
        # One that is null is taken out.
        lines = [f"{name} = {toml(value)}\n" for name, value in sorted(merged.items()) if value is not None]
        return _write(path, "".join(lines).encode()) or changed

    def _write_release(self, data: bytes, wheel: str, release: str, extras: str) -> None:
        made = self.folder / "releases" / release
        self._install_libraries(data, wheel, extras)
        if (made / "complete").exists():
            return
        shutil.rmtree(made, ignore_errors=True)
        python = str(self.folder / "env" / "bin" / "python")
        run(python, "-m", "venv", "--without-pip", str(made))
        (own,) = made.glob("lib/python3*/site-packages")
        # A wheel of Python code is an archive of what belongs there.
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            archive.extractall(own)
        libraries = run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))")
        # `addsitedir` reads the .pth files there too.
        (own / "libraries.pth").write_text(f"import site; site.addsitedir({libraries!a})\n")
        (made / "complete").touch()

    def _install_libraries(self, data: bytes, wheel: str, extras: str) -> None:
        path = self.folder / wheel
        try:
            path.write_bytes(data)
            VirtualEnvironment(self.folder / "env", self._offered_gpus()).install(path, extras)
        finally:
            path.unlink(missing_ok=True)

    def _offered_gpus(self) -> str | None:
        """Return the setting `gpus` in the format of CUDA_VISIBLE_DEVICES, or None for all GPUs."""
        setting = self._settings().get("gpus", "all")
        text = ",".join(map(str, setting if isinstance(setting, list) else str(setting).replace(",", " ").split()))
        return {"all": None, "none": ""}.get(text.lower(), text)

    def _delete_old(self, release: str) -> None:
        """Delete releases that nothing runs from, but for the newest."""
        used = {release, self.release(), self.proven.resolve().name}
        commands = list(_command_lines())
        found = sorted(self._releases().iterdir(), key=lambda path: path.stat().st_mtime, reverse=True)
        for path in found[KEPT:]:
            if path.name not in used and not any(os.fsencode(path) in line for line in commands):
                shutil.rmtree(path, ignore_errors=True)


def _write(path: Path, data: bytes) -> bool:
    """A file that only this user can read, there as a whole or not at all. Returns whether it is different now."""
    if path.exists() and path.read_bytes() == data:
        return False
    new = path.with_name(f"{path.name}.new")
    with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(data)
    new.replace(path)
    return True


def _command_lines() -> Iterator[bytes]:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            yield path.read_bytes()
        except OSError:
            continue


def main(stream: BinaryIO) -> None:
    """Answer the request in a stream."""

    def handle(files: Mapping[str, bytes], op: str, root: str, name: str, **fields: Any) -> dict[str, Any]:
        return dict(getattr(Installation(root, name), f"do_{op}")(files, **fields))

    answer_request(stream, handle)
