"""Sends requests over SSH to `on_machine`, the remote program that installs nodes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import shlex
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Protocol

from executors.machine import conda_python, pip_settings, torch_builds, torch_probe
from executors.storage import durable_files, paced_writes, publishing
from ringrift_cluster.extensions.ssh_client.login import (
    HostUnreachable,
    RevokedKey,
    SshTarget,
    UntrustedHost,
    can_verify_host_key,
    fetch_host_key,
    find_known_hosts_entries,
    get_connection_exception_types,
    get_message_or_exception_name,
    log_in,
)
from ringrift_cluster.extensions.ssh_fleet import maintenance, port_probe
from ringrift_cluster.fleet import (
    installation_damage,
    libraries,
    node_service,
    on_machine,
    private_python,
    systemd_unit,
)
from ringrift_cluster.fleet.wheel import read_bundled_pip_wheel
from statemachine.settings import Machine

if TYPE_CHECKING:
    import asyncssh

#: These requests have a long timeout, because torch or a backup can be several gigabytes.
SLOW_REQUESTS = ("prepare", "upload", "restore", "uninstall")
PREPARE_TIMEOUT_S = 3600.0
REQUEST_TIMEOUT_S = 180.0
NO_PYTHON = 97
#: These requests begin or perform an installation. They run on the Python that the node will use.
INSTALL_REQUESTS = ("look", "prepare")
#: The machine's interpreters to try, in order, after the node's private ones.
PYTHONS = ("python3", "python3.14", "python3.15", "python3.13", "python3.12", "python3.11", "python3.10")
#: Modules whose source code is sent to the machine, in the order in which they are loaded.
_SHARED_MODULES = (conda_python, durable_files, paced_writes, publishing, systemd_unit, node_service)
_MACHINE_MODULES = (pip_settings, torch_builds, torch_probe)
_INSTALLER_MODULES = (private_python, installation_damage, libraries, on_machine)
_MODULES = (*_SHARED_MODULES, *_MACHINE_MODULES, *_INSTALLER_MODULES, maintenance)
_BOOTSTRAP_MODULES = (*_SHARED_MODULES, private_python)
_PORT_PROBE_MODULES = (*_SHARED_MODULES, port_probe)
_LOAD = """
import sys, types
for name, text in {texts!r}.items():
    module = sys.modules[name] = types.ModuleType(name)
    exec(compile(text, name, "exec"), module.__dict__)
main = module.main
"""
_RUN = "import sys; f = sys.stdin.buffer; exec(compile(f.read(int(f.readline())), 'on_machine', 'exec')); main(f)"


#: Default installation directory on a machine. Each node has a subdirectory in it.
ROOT = "~/.ringrift-node"


class MachineFailed(Exception):  # noqa: N818 - named after the outcome
    """An operation on a remote machine failed."""


class PythonNotFound(MachineFailed):
    """The machine has no interpreter that can run the request."""


@dataclass(frozen=True)
class _PythonRequirement:
    """The interpreters on which a remote program can run."""

    description: str
    #: A program that exits with 0 on a suitable interpreter.
    check: str


_BOOTSTRAP_PYTHON = _PythonRequirement("Python 3.10 or newer", "import sys; sys.exit(sys.version_info < (3, 10))")
#: A node of an earlier release can be managed without adding an interpreter to its machine.
_MAINTENANCE_PYTHON = _PythonRequirement("Python 3.11 or newer", "import sys; sys.exit(sys.version_info < (3, 11))")
_DEFAULT_NODE_PYTHON = _PythonRequirement(
    f"Python {private_python.VERSION} with venv",
    f"import sys, venv, ensurepip; sys.exit(not sys.version.startswith('{private_python.VERSION}.'))",
)
_SPECIFIED_NODE_PYTHON = _PythonRequirement(
    "Python 3.14 or 3.15 with venv", "import sys, venv, ensurepip; sys.exit(not (3, 14) <= sys.version_info < (3, 16))"
)


@dataclass(frozen=True)
class SshAccessOptions:
    """The operator's SSH and installation options, which supplement a machine's inventory entry."""

    #: Installation directory on the machines. Default: the directory in the inventory, or `ROOT`.
    root: str = ""
    #: Python interpreter to use instead of the default candidates.
    python: str = ""
    key_file: Path | None = None
    known_hosts: Path | None = None
    #: The operator's SSH configuration file.
    config: Path | None = None


def build_ssh_target(machine: Machine, access: SshAccessOptions) -> SshTarget:
    """Return a machine's SSH target. An unspecified user, port, key or jump host has the same default as in `ssh`."""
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


def _list_primary_and_fallback_targets(machine: Machine, access: SshAccessOptions) -> list[SshTarget]:
    """Return a machine's SSH targets: the primary address, then the fallback address if there is one."""
    target = build_ssh_target(machine, access)
    if machine.other_address:
        return [target, replace(target, address=machine.other_address)]
    return [target]


async def fetch_host_key_if_unknown(machine: Machine, access: SshAccessOptions) -> str:
    """Return the host key of a machine that is not trusted yet.

    Return an empty string if a key is already known for the machine, or if no login can succeed.
    """
    targets = _list_primary_and_fallback_targets(machine, access) if machine.address else []
    try:
        if all(map(can_verify_host_key, targets)):
            return ""
    except ValueError:  # The SSH configuration is invalid; the login reports this later.
        return ""
    for target in targets:
        with contextlib.suppress(HostUnreachable):
            host_key = await fetch_host_key(target)
            return "" if can_verify_host_key(target) else host_key
    return ""


def _explain_untrusted_host_key(name: str, target: SshTarget, error: UntrustedHost) -> str:
    """Describe a new or changed host key, and the steps that make a command trust it."""
    if target.host_key:
        return f"{error}, then repeat the command with `--forget-host-key {shlex.quote(name)} --accept-new`"
    removals = [
        f"`{shlex.join(['ssh-keygen', '-f', str(path), '-R', host])}`"
        for path, host in find_known_hosts_entries(target).items()
    ]
    if removals:
        return (
            f"{target.address}: the host key has changed and no longer matches known_hosts; verify that this is the "
            f"right machine, remove the old key with {' and '.join(removals)}, then repeat the command with "
            "--accept-new"
        )
    return f"{error}, then trust its host key with --accept-new"


class MachineConnection(Protocol):
    """A connection that sends requests to a machine. See `SshMachineConnection`."""

    async def send_request(self, op: str, files: Mapping[str, bytes] = ..., **fields: Any) -> Any: ...

    async def close(self) -> None: ...


class PortProbeSession:
    """The program `port_probe` on a machine. Its methods raise MachineFailed."""

    def __init__(self, process: asyncssh.SSHClientProcess[bytes]) -> None:
        self._process = process

    async def listen(self, bind: str, ports: Sequence[int]) -> list[int]:
        """Listen on the ports, and return those that were available."""
        return list((await self._send_request("listen", bind=bind, ports=ports))["ports"])

    async def find_connection_errors(self, addresses: Sequence[tuple[str, int]]) -> list[str]:
        """Connect from the machine to each address, and return the errors. An empty string stands for a success."""
        return list((await self._send_request("connect", addresses=addresses))["errors"])

    async def _send_request(self, op: str, **fields: Any) -> Any:
        prefix = node_service.RESPONSE_PREFIX.encode()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                self._process.stdin.write(json.dumps({"op": op, "files": {}, **fields}).encode() + b"\n")
                async for line in self._process.stdout:
                    if line.startswith(prefix):
                        return _parse_response(line.removeprefix(prefix).decode())
        except TimeoutError:
            raise MachineFailed(f"the `{op}` request timed out") from None
        except get_connection_exception_types() as error:
            raise MachineFailed(f"the connection was lost: {get_message_or_exception_name(error)}") from error
        raise MachineFailed(f"the `{op}` request ended without a response")


class SshMachineConnection:
    """An SSH connection to a machine."""

    def __init__(
        self,
        connection: asyncssh.SSHClientConnection,
        name: str,
        root: str,
        python: str,
        report_progress: Callable[[str], None],
    ) -> None:
        self._report_progress = report_progress
        self._connection = connection
        self._name = name
        self._root = root
        self._python = python
        self.user = str(connection.get_extra_info("username"))

    @classmethod
    async def open(
        cls,
        name: str,
        machine: Machine,
        access: SshAccessOptions,
        report_progress: Callable[[str], None] = lambda message: None,
    ) -> SshMachineConnection:
        """Log in, using the fallback address if the primary address is unreachable. Raises MachineFailed.

        `report_progress` is called when a slow request begins another step.
        """
        if not machine.address:
            raise MachineFailed("the machine has no address; import the hosts file or specify it as USER@ADDRESS")
        root = access.root or machine.folder or ROOT
        targets = _list_primary_and_fallback_targets(machine, access)
        for target in targets:
            try:
                return cls(await log_in(target), name, root, access.python, report_progress)
            except RevokedKey as error:
                raise MachineFailed(str(error)) from error
            except UntrustedHost as error:
                raise MachineFailed(_explain_untrusted_host_key(name, target, error)) from error
            except HostUnreachable as error:
                if target is targets[-1]:
                    raise MachineFailed(str(error)) from error
        raise AssertionError("a machine always has at least one SSH target")

    async def send_request(self, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        """Send one request and return the response. Raises MachineFailed.

        An installation first adds a private Python to a machine that lacks the default version.
        """
        if op not in INSTALL_REQUESTS:
            return await self._run_remote_program(_MAINTENANCE_PYTHON, _MODULES, op, files, fields)
        if self._python:
            return await self._run_remote_program(_SPECIFIED_NODE_PYTHON, _MODULES, op, files, fields)
        with contextlib.suppress(PythonNotFound):
            return await self._run_remote_program(_DEFAULT_NODE_PYTHON, _MODULES, op, files, fields)
        # Only an update begins with `prepare`. With a wrong --dir, it must not leave an interpreter there.
        if op == "prepare" and not (installation := await self.send_request("inspect"))["installed"]:
            raise MachineFailed(on_machine.describe_missing_node(installation["folder"], self._name))
        await self._run_remote_program(_BOOTSTRAP_PYTHON, _BOOTSTRAP_MODULES, "prepare", read_bundled_pip_wheel(), {})
        return await self._run_remote_program(_DEFAULT_NODE_PYTHON, _MODULES, op, files, fields)

    @contextlib.asynccontextmanager
    async def start_port_probe(self) -> AsyncIterator[PortProbeSession]:
        """Run `port_probe` on the machine. Its ports are free again when the context ends. Raises MachineFailed."""
        command = self._build_python_command(_MAINTENANCE_PYTHON)
        try:
            process = await self._connection.create_process(command, encoding=None, request_pty=False)
            process.stdin.write(_encode_program(_PORT_PROBE_MODULES))
        except get_connection_exception_types() as error:
            raise MachineFailed(f"the connection was lost: {get_message_or_exception_name(error)}") from error
        try:
            yield PortProbeSession(process)
            with contextlib.suppress(TimeoutError, *get_connection_exception_types()):
                process.stdin.write_eof()
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    await process.wait_closed()
        finally:
            process.close()

    def _build_python_command(self, requirement: _PythonRequirement) -> str:
        """Return the command that runs a remote program."""
        if self._python:
            return _build_remote_python_command([shlex.quote(self._python)], requirement.check)
        folder = f"{_quote_shell_path(self._root)}/{_quote_as_ascii(self._name)}"
        prefixes = [f"{folder}/{name}" for name in (private_python.DIRECTORY, private_python.EARLIER_DIRECTORY)]
        return _build_remote_python_command(PYTHONS, requirement.check, prefixes)

    def _explain_missing_python(self, requirement: _PythonRequirement) -> str:
        if self._python:
            return (
                f"--python {self._python} is not {requirement.description}; specify another interpreter "
                "or omit the option"
            )
        if requirement is _MAINTENANCE_PYTHON:
            fix = "run `ringrift-node fleet install` to add one, or use --python"
        else:
            version = private_python.VERSION
            fix = f"install Python {version} (without root: `uv python install {version}`) and specify it with --python"
        return f"the machine has no {requirement.description}; {fix}"

    async def _run_remote_program(
        self,
        requirement: _PythonRequirement,
        modules: Sequence[ModuleType],
        op: str,
        files: Mapping[str, bytes],
        fields: Mapping[str, Any],
    ) -> Any:
        """Load modules on the machine and pass a request to the last module.

        Raises PythonNotFound if the machine has no suitable interpreter.
        """
        sizes = {name: len(data) for name, data in files.items()}
        request = {"op": op, "root": self._root, "name": self._name, "files": sizes, **fields}
        payload = b"".join([_encode_program(modules), json.dumps(request).encode(), b"\n", *files.values()])
        try:
            async with asyncio.timeout(PREPARE_TIMEOUT_S if op in SLOW_REQUESTS else REQUEST_TIMEOUT_S):
                out, err, code = await self._run_remote_command(self._build_python_command(requirement), payload)
        except TimeoutError:
            raise MachineFailed(f"the `{op}` request timed out") from None
        except get_connection_exception_types() as error:
            raise MachineFailed(f"the connection was lost: {get_message_or_exception_name(error)}") from error
        _, marker, response_text = out.rpartition(f"\n{node_service.RESPONSE_PREFIX}")
        if code == NO_PYTHON:
            raise PythonNotFound(self._explain_missing_python(requirement))
        if not marker and code is None:
            raise MachineFailed("the connection was lost")
        if not marker:
            last_line = err.strip().rpartition("\n")[2] or "no error output"
            raise MachineFailed(f"the `{op}` request exited with code {code}: {last_line}")
        return _parse_response(response_text)

    async def _run_remote_command(self, command: str, payload: bytes) -> tuple[str, str, int | None]:
        """Run a remote command and return its standard output, standard error and exit code."""
        process = await self._connection.create_process(command, encoding=None, request_pty=False)

        async def send_payload() -> None:
            with contextlib.suppress(OSError):  # The command may exit before it has read all input.
                process.stdin.write(payload)
                await process.stdin.drain()
                process.stdin.write_eof()

        async def read_output() -> str:
            lines = []
            async for line in process.stdout:
                text = line.decode("utf-8", "replace")
                if text.startswith(node_service.PROGRESS_PREFIX):
                    self._report_progress(str(json.loads(text.removeprefix(node_service.PROGRESS_PREFIX))))
                else:
                    lines.append(text)
            return "".join(lines)

        try:
            out, err, _ = await asyncio.gather(read_output(), process.stderr.read(), send_payload())
            await process.wait_closed()
        finally:
            # Do not wait for the remote program: after Ctrl-C, it may still be waiting for another installation.
            process.close()
        return out, err.decode("utf-8", "replace"), process.exit_status

    async def close(self) -> None:
        self._connection.close()
        await self._connection.wait_closed()


def _encode_program(modules: Sequence[ModuleType]) -> bytes:
    """Return the input that makes the remote command load the modules, and call `main` of the last one."""
    sources = {module.__name__: Path(str(module.__file__)).read_text(encoding="utf-8") for module in modules}
    program = _LOAD.format(texts=sources).encode()
    return b"%d\n%b" % (len(program), program)


def _parse_response(text: str) -> Any:
    """Return the response of a remote program. Raises MachineFailed if it is an error."""
    response = json.loads(text)
    if "error" in response:
        raise MachineFailed(str(response["error"]))
    return response


def _build_remote_python_command(pythons: Sequence[str], check: str, private_prefixes: Sequence[str] = ()) -> str:
    """Return a command, valid in any login shell, that runs the remote program with the first Python to pass `check`.

    The private interpreters in the directories `private_prefixes` are tried first. All paths must be quoted for `sh`.
    """
    script = f"set -- {' '.join(pythons)}; "
    for private_prefix in reversed(private_prefixes):
        # The shell runs an emptied interpreter as a script, which would pass every check.
        python = f"{private_prefix}/bin/python3"
        script += f'[ -e {private_prefix}/{private_python.COMPLETE} ] && [ -s {python} ] && set -- {python} "$@"; '
    script += (
        "for python; do "
        f'"$python" -c {shlex.quote(check)} </dev/null >/dev/null 2>&1 && '
        f'exec "$python" -X utf8 -I -c {shlex.quote(_RUN)}; '
        f"done; exit {NO_PYTHON}"
    )
    return f"exec sh -c {shlex.quote(script)}"


def _quote_shell_path(path: str) -> str:
    """Quote a path for `sh`, except for a leading `~` or `~USER`."""
    home, _, rest = path.partition("/")
    return f"{home}/{_quote_as_ascii(rest)}" if re.fullmatch(r"~[\w.-]*", home, re.ASCII) else _quote_as_ascii(path)


def _quote_as_ascii(text: str) -> str:
    """Quote text for `sh` using only printable ASCII, so that it arrives as UTF-8 in any remote locale."""
    if text.isascii() and text.isprintable():
        return shlex.quote(text)
    escapes = "".join(f"\\{byte:03o}" for byte in text.encode(errors="surrogateescape"))
    return f"\"$(printf '{escapes}')\""
