"""Requests to `on_machine`, the program that installs nodes, over SSH."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import shlex
import sysconfig
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

from executors.drivers.ssh.login import (
    HostUnreachable,
    RevokedKey,
    SshTarget,
    UntrustedHost,
    connection_errors,
    is_known,
    log_in,
    sentence_of,
    shown_host_key,
)
from executors.machine import torch_builds
from ringrift_cluster.fleet import libraries, node_service, on_machine, private_python
from statemachine.settings import Machine

if TYPE_CHECKING:
    import asyncssh

#: torch alone may be gigabytes
PREPARE_S = 3600.0
ANSWER_S = 180.0
NO_PYTHON = 97
#: interpreters that are looked for, the newest first; `venv` has to be there too
PYTHONS = ("python3", "python3.14", "python3.13", "python3.12", "python3.11")
#: what is being done is told for the first time after this long, and then as often
FIRST_TOLD_S, TOLD_S = 2.0, 10.0
_CHECK = "import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))"
_CHECK_BOOTSTRAP = "import sys; sys.exit(sys.version_info < (3, 10))"
#: modules whose text is sent, in the order in which they are loaded
_MODULES = (torch_builds, node_service, libraries, on_machine)
_BOOTSTRAP_MODULES = (node_service, private_python)
_LOAD = """
import sys, types
for name, text in {texts!r}.items():
    module = sys.modules[name] = types.ModuleType(name)
    exec(compile(text, name, "exec"), module.__dict__)
main = module.main
"""
_RUN = "import sys; f = sys.stdin.buffer; exec(compile(f.read(int(f.readline())), 'on_machine', 'exec')); main(f)"


#: the directory on machines that has a directory for each node
ROOT = "~/.ringrift-node"


class MachineFailed(Exception):  # noqa: N818 - an answer
    """What went wrong with a machine, in one sentence."""


class NoPython(MachineFailed):
    """The machine has no interpreter that can run the request."""


@dataclass(frozen=True)
class Access:
    """How the operator gets onto machines whose row does not say it."""

    #: where nodes are installed on them; empty: as the log has it, else in `ROOT`
    root: str = ""
    #: an interpreter, when the usual ones will not do
    python: str = ""
    key_file: Path | None = None
    known_hosts: Path | None = None
    #: the operator's configuration of `ssh`
    config: Path | None = None


def target_of(machine: Machine, access: Access) -> SshTarget:
    """Where to log in. What the machine does not say is as with `ssh`: user, port, keys, hosts to go through."""
    key_file = access.key_file or (Path(machine.key_file) if machine.key_file else None)
    return SshTarget(
        address=machine.address,
        port=machine.port,
        user=machine.user,
        key_file=key_file.expanduser() if key_file else None,
        host_key=machine.host_key,
        known_hosts=access.known_hosts,
        config=access.config,
        jump=machine.jump or "",
    )


def _places(machine: Machine, access: Access) -> list[SshTarget]:
    """Where to log in, and where else when nobody answers there."""
    target = target_of(machine, access)
    return [target, *([replace(target, address=machine.other_address)] if machine.other_address else [])]


async def new_host_key(machine: Machine, access: Access) -> str:
    """The key that a machine shows when none is known for it; else empty, also where no login can succeed."""
    places = _places(machine, access) if machine.address else []
    try:
        if all(map(is_known, places)):
            return ""
    except ValueError:  # about the configuration, of which the login will tell
        return ""
    for place in places:
        with contextlib.suppress(HostUnreachable):
            shown = await shown_host_key(place)
            return "" if is_known(place) else shown
    return ""


class Shell:
    """One connection to a machine."""

    def __init__(
        self,
        connection: asyncssh.SSHClientConnection,
        name: str,
        root: str,
        python: str,
        tell: Callable[[str], None],
    ) -> None:
        self._tell = tell
        self._connection = connection
        self._name = name
        self._root = root
        self._python = python
        self.user = str(connection.get_extra_info("username"))

    @classmethod
    async def open(
        cls, name: str, machine: Machine, access: Access, tell: Callable[[str], None] = lambda sentence: None
    ) -> Shell:
        """Log in, at the second address when nobody answers at the first. Raises MachineFailed.

        `tell` is called now and then with what a request does that takes long.
        """
        if not machine.address:
            raise MachineFailed("it has no address; import the hosts file, or name it as USER@ADDRESS")
        root = access.root or machine.folder or ROOT
        places = _places(machine, access)
        for place in places:
            try:
                return cls(await log_in(place), name, root, access.python, tell)
            except UntrustedHost as error:
                is_new = not isinstance(error, RevokedKey) and not is_known(place)
                hint = ", then take its key with --accept-new" if is_new else ""
                raise MachineFailed(f"{error}{hint}") from error
            except HostUnreachable as error:
                if place is places[-1]:
                    raise MachineFailed(str(error)) from error
        raise AssertionError("there is at least one place")

    async def ask(self, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        """Send one request. Raises MachineFailed."""
        if self._python:
            command = _command([shlex.quote(self._python)], _CHECK)
            advice = f"--python {self._python} is not Python 3.11 or newer with venv; name another, or omit the option"
        else:
            prefix = f"{_shell_path(self._root)}/{_ascii_word(self._name)}/{private_python.DIRECTORY}"
            command = _command(PYTHONS, _CHECK, prefix)
            advice = "it has no Python 3.11 or newer with venv; `ringrift-node fleet install` adds one, or use --python"
        return await self._request(command, _MODULES, advice, op, files, fields)

    async def provide_python(self) -> None:
        """Install an interpreter into the node's directory, which later requests use. Raises MachineFailed."""
        command = _command((*PYTHONS, "python3.10"), _CHECK_BOOTSTRAP)
        advice = (
            "it has no Python 3.10 or newer; install Python 3.11 or newer there (without root: `uv python install "
            "3.11`), and name it with --python"
        )
        await self._request(command, _BOOTSTRAP_MODULES, advice, "prepare", _pip_wheel(), {})

    async def _request(
        self,
        command: str,
        modules: Sequence[ModuleType],
        without_python: str,
        op: str,
        files: Mapping[str, bytes],
        fields: Mapping[str, Any],
    ) -> Any:
        """Send modules and a request to the last of them. `without_python` is the message of NoPython."""
        texts = {module.__name__: Path(str(module.__file__)).read_text(encoding="utf-8") for module in modules}
        program = _LOAD.format(texts=texts).encode()
        sizes = {name: len(data) for name, data in files.items()}
        request = {"op": op, "root": self._root, "name": self._name, "files": sizes, **fields}
        sent = b"%d\n%b%b\n" % (len(program), program, json.dumps(request).encode()) + b"".join(files.values())
        try:
            async with asyncio.timeout(PREPARE_S if op == "prepare" else ANSWER_S):
                out, err, code = await self._run(command, sent)
        except TimeoutError:
            raise MachineFailed(f"it did not answer `{op}` in time") from None
        except connection_errors() as error:
            raise MachineFailed(f"the connection was lost: {sentence_of(error)}") from error
        _, found, said = out.rpartition(f"\n{node_service.MARK}")
        if code == NO_PYTHON:
            raise NoPython(without_python)
        if not found and code is None:
            raise MachineFailed("the connection was lost")
        if not found:
            last = err.strip().rpartition("\n")[2] or "its login printed nothing"
            raise MachineFailed(f"`{op}` ended with {code}: {last}")
        answer = json.loads(said)
        if "error" in answer:
            raise MachineFailed(str(answer["error"]))
        return answer

    async def _run(self, command: str, sent: bytes) -> tuple[str, str, int | None]:
        """What the program on the machine prints, and its exit code."""
        process = await self._connection.create_process(command, encoding=None, request_pty=False)
        #: what it does at this moment
        latest = ""

        async def send() -> None:
            with contextlib.suppress(OSError):  # it may end without reading everything
                process.stdin.write(sent)
                await process.stdin.drain()
                process.stdin.write_eof()

        async def listen() -> str:
            nonlocal latest
            lines = []
            async for line in process.stdout:
                text = line.decode("utf-8", "replace")
                if text.startswith(node_service.SAID):
                    latest = str(json.loads(text.removeprefix(node_service.SAID)))
                else:
                    lines.append(text)
            return "".join(lines)

        async def tell() -> None:
            began, pause = time.monotonic(), FIRST_TOLD_S
            while True:
                await asyncio.sleep(pause)
                if latest:
                    self._tell(f"{latest[:100]} ({time.monotonic() - began:.0f} s)")
                    pause = TOLD_S

        telling = asyncio.create_task(tell())
        try:
            out, err, _ = await asyncio.gather(listen(), process.stderr.read(), send())
            await process.wait_closed()
        finally:
            telling.cancel()
            # Not waited for: after Ctrl-C the program there may go on waiting for another one.
            process.close()
        return out, err.decode("utf-8", "replace"), process.exit_status

    async def close(self) -> None:
        self._connection.close()
        await self._connection.wait_closed()


def _command(pythons: Sequence[str], check: str, private_prefix: str = "") -> str:
    """Return a command for any login shell that runs the program with the first interpreter that passes a check.

    `pythons` and `private_prefix`, the directory of the node's own interpreter, are quoted for `sh`.
    """
    script = f"set -- {' '.join(pythons)}; "
    if private_prefix:
        script += f'[ -e {private_prefix}/{private_python.COMPLETE} ] && set -- {private_prefix}/bin/python3 "$@"; '
    script += (
        "for python; do "
        f'"$python" -c {shlex.quote(check)} </dev/null >/dev/null 2>&1 && '
        f'exec "$python" -X utf8 -I -c {shlex.quote(_RUN)}; '
        f"done; exit {NO_PYTHON}"
    )
    return f"exec sh -c {shlex.quote(script)}"


def _shell_path(path: str) -> str:
    """Quote a path for `sh`, except for a leading `~` or `~USER`."""
    home, _, rest = path.partition("/")
    return f"{home}/{_ascii_word(rest)}" if re.fullmatch(r"~[\w.-]*", home, re.ASCII) else _ascii_word(path)


def _ascii_word(text: str) -> str:
    """Quote a text for `sh` in printable ASCII, so that it arrives as UTF-8 whatever the locale of the login."""
    if text.isascii() and text.isprintable():
        return shlex.quote(text)
    escapes = "".join(f"\\{byte:03o}" for byte in text.encode(errors="surrogateescape"))
    return f"\"$(printf '{escapes}')\""


def _pip_wheel() -> dict[str, bytes]:
    """Return the wheel of pip that this interpreter uses for new environments, by file name; empty without one."""
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    for directory in (bundled, Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled)):
        for path in directory.glob("pip-*.whl"):
            return {path.name: path.read_bytes()}
    return {}
