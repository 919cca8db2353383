"""Connections to SSH hosts, and requests to the server program (`remote`) that runs on them.

The server program is uploaded on every connection, so a host needs only an SSH server and Python 3.8.

All requests are safe to retry, so an interrupted request is resent over the next connection. Lease expiry times use the
host's boot-time clock. Responses include a reading of that clock, which is slightly stale on arrival, so a converted
lease expires slightly early and never late.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import logging
import shlex
from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from executors.jobs import (
    checkpoint_archive,
    checkpoint_contents,
    checkpoint_recovery,
    checkpoint_snapshot,
    input_files,
)
from executors.machine import cgroups, host
from executors.machine.host import Clock
from executors.process import (
    boot_clock,
    direct_log,
    job_cache,
    job_output,
    job_processes,
    kill_evidence,
    leftover_processes,
    linked_inputs,
    log_excerpt,
    log_files,
    log_names,
    log_writer,
    memory_samples,
    oom_kills,
    output_paths,
    program_start,
    run_shim,
    shim,
    shim_files,
    shim_watchdog,
    short_tmpdir,
    stop_signals,
    tree_commit,
)
from executors.process import control as process_control
from executors.storage import (
    directory_archive,
    durable_files,
    file_copies,
    paced_writes,
    packed_tree,
    publishing,
    tar_extraction,
    verified_marks,
    working_copies,
)
from executors.storage.limits import PeerBackoff, RateLimiter
from executors.storage.reservations import DiskReservations
from executors.storage.waiting_jobs import WaitingJobs
from ringrift_cluster.extensions.ssh_client.login import (
    HostUnreachable,
    SshTarget,
    get_connection_exception_types,
    get_message_or_exception_name,
    log_in,
)
from ringrift_cluster.extensions.ssh_client.user_config import CONNECT_TIMEOUT_S
from ringrift_cluster.extensions.ssh_hosts import remote
from ringrift_cluster.extensions.ssh_hosts.remote import frames

if TYPE_CHECKING:
    import asyncssh


log = logging.getLogger(__name__)

#: The connection is closed if a response takes longer than this.
RESPONSE_TIMEOUT_S = 30.0
#: Maximum output that the login shell may print before the server program's handshake.
MAX_LOGIN_OUTPUT_BYTES = 64 * 1024
_LOADER_COMMAND = "import sys;f=sys.stdin.buffer;exec(compile(f.read(int(f.readline())),'ringrift','exec'))"
_BOOTSTRAP_SCRIPT = """
import json, os, pathlib
sent = json.loads(f.read(int(f.readline())))
root = os.path.abspath(os.path.expanduser(sent["root"]))
lib = os.path.join(root, "lib", sent["digest"])
for name, text in sent["files"].items():
    path = os.path.join(lib, name)
    data = text.encode()
    # Comparing the contents also repairs the files that a power cut has emptied.
    if not os.path.exists(path) or pathlib.Path(path).read_bytes() != data:
        os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
        with open(path + "." + str(os.getpid()), "wb") as file:
            file.write(data)
        os.replace(path + "." + str(os.getpid()), path)
sys.path.insert(0, lib)
from ringrift_cluster.extensions.ssh_hosts.remote import server
server.main(root, f, sys.stdout.buffer)
"""
#: The longest polling interval for a host that has running jobs.
POLL_INTERVAL_S = 1.0
#: A host is considered reachable if it responded within this time.
REACHABLE_WINDOW_S = 15.0


class RemoteError(OSError):
    """A request failed on the host. `kind` is the name of the remote exception."""

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(text)
        self.kind = kind


class SshConnection:
    """An SSH connection that multiplexes concurrent requests. Use it only from the event loop that opened it."""

    def __init__(self, connection: asyncssh.SSHClientConnection, process: asyncssh.SSHClientProcess[bytes]) -> None:
        self._connection = connection
        self._process = process
        self._last_request_id = 0
        self._pending_responses: dict[int, asyncio.Future[tuple[dict[str, Any], bytes]]] = {}
        self._write_lock = asyncio.Lock()
        self._stderr = b""
        #: The reason that the connection was closed. Empty while it is open.
        self.close_reason = ""
        self._tasks = [asyncio.create_task(self._read_response_frames()), asyncio.create_task(self._read_stderr())]

    @classmethod
    async def open(cls, target: SshTarget) -> SshConnection:
        """Log in and start the server program. Raises HostUnreachable."""
        connection = await log_in(target)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                command = f"exec {shlex.quote(target.python)} -X utf8 -I -S -c {shlex.quote(_LOADER_COMMAND)}"
                process = await connection.create_process(command, encoding=None)
                with contextlib.suppress(BrokenPipeError):  # Python already exited; stderr has the reason.
                    process.stdin.write(_build_bootstrap_payload(target.root))
                await _wait_for_remote_server_handshake(process)
        except BaseException as error:
            connection.abort()
            if isinstance(error, get_connection_exception_types()):
                raise HostUnreachable(
                    f"{target.user}@{target.address}: {get_message_or_exception_name(error)}"
                ) from error
            raise
        return cls(connection, process)

    async def call(self, op: str, body: bytes = b"", *, within_s: float = RESPONSE_TIMEOUT_S, **fields: Any) -> Any:
        """Send a request and return the response, with its data in `body`. Raises HostUnreachable and RemoteError."""
        if self.close_reason:
            raise HostUnreachable(self.close_reason)
        self._last_request_id += 1
        request_id = self._last_request_id
        response = self._pending_responses[request_id] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(within_s):
                async with self._write_lock:
                    self._process.stdin.write(frames.encode_frame({"id": request_id, "op": op, **fields}, body))
                    await self._process.stdin.drain()
                header, data = await response
        except TimeoutError:
            self.abort(f"the host did not respond to the {op} request within {within_s:g} s")
            raise HostUnreachable(self.close_reason) from None
        except get_connection_exception_types() as error:
            self.abort(get_message_or_exception_name(error))
            raise HostUnreachable(self.close_reason) from error
        finally:
            self._pending_responses.pop(request_id, None)
        if "error" in header:
            raise RemoteError(str(header["error"]), str(header.get("text", ""))[:4096])
        header["body"] = data
        return header

    def abort(self, reason: str) -> None:
        """Close the connection immediately and fail all pending requests."""
        if not self.close_reason:
            self.close_reason = reason or "the connection is closed"
        self._connection.abort()
        for response in self._pending_responses.values():
            if not response.done():
                response.set_exception(HostUnreachable(self.close_reason))
                # Mark the exception as retrieved. A caller that is still sending its request never awaits this future,
                # and asyncio would log the exception as unhandled.
                response.exception()

    async def close(self) -> None:
        self.abort("the connection was closed")
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        with contextlib.suppress(*get_connection_exception_types()):
            await self._connection.wait_closed()

    async def _read_response_frames(self) -> None:
        stream, lengths = self._process.stdout, frames.LENGTHS
        try:
            while True:
                header_bytes, body_bytes = lengths.unpack(await stream.readexactly(lengths.size))
                if header_bytes > frames.MAX_HEADER_BYTES or body_bytes > frames.MAX_BODY_BYTES:
                    self.abort("the host sent a frame that exceeds the size limit")
                    return
                header = json.loads(await stream.readexactly(header_bytes))
                body = await stream.readexactly(body_bytes)
                response = self._pending_responses.get(header.pop("id"))
                if response is not None and not response.done():
                    response.set_result((header, body))
        except get_connection_exception_types() as error:
            last_stderr_line = self._stderr.decode("utf-8", "replace").strip().rpartition("\n")[2]
            self.abort(f"the connection was lost: {last_stderr_line or get_message_or_exception_name(error)}"[:500])

    async def _read_stderr(self) -> None:
        """Buffer the last part of stderr for use in error messages."""
        with contextlib.suppress(*get_connection_exception_types()):
            while data := await self._process.stderr.read(4096):
                self._stderr = (self._stderr + data)[-2048:]


def _build_bootstrap_payload(root: str) -> bytes:
    files = read_module_sources_for_host()
    digest = hashlib.sha256(json.dumps(files, sort_keys=True).encode()).hexdigest()[:32]
    payload = json.dumps({"root": root, "digest": digest, "files": files}).encode()
    boot = _BOOTSTRAP_SCRIPT.encode()
    return b"%d\n%b%d\n%b" % (len(boot), boot, len(payload), payload)


def read_module_sources_for_host() -> Mapping[str, str]:
    """Return the source code of the modules to upload to a host, keyed by path."""
    modules = [shim, process_control, tree_commit, cgroups, checkpoint_archive, checkpoint_snapshot, file_copies]
    modules += [checkpoint_contents, directory_archive, input_files, packed_tree, tar_extraction]
    modules += [kill_evidence, memory_samples, job_output, log_files, log_writer]
    modules += [leftover_processes, log_names, output_paths]
    modules += [linked_inputs, verified_marks, working_copies]
    modules += [checkpoint_recovery, publishing, direct_log, log_excerpt]
    modules += [durable_files, job_cache, oom_kills, paced_writes, short_tmpdir, stop_signals]
    modules += [boot_clock, job_processes, program_start, run_shim, shim_files, shim_watchdog]
    files = {module.__name__.replace(".", "/") + ".py": Path(str(module.__file__)) for module in modules}
    folder = Path(str(remote.__file__)).parent
    files |= {f"ringrift_cluster/extensions/ssh_hosts/remote/{file.name}": file for file in folder.glob("*.py")}
    plugin = Path(program_start.TORCH_PLUGIN_DIR)
    plugin_files = (*plugin.glob("*.py"), *plugin.glob("*.egg-info/*"))
    files |= {f"executors/process/{file.relative_to(plugin.parent)}": file for file in plugin_files}
    texts = {path: file.read_text(encoding="utf-8") for path, file in sorted(files.items())}
    packages = {str(folder) for path in texts for folder in PurePosixPath(path).parents if folder.name}
    return {**{f"{package}/__init__.py": "" for package in sorted(packages)}, **texts}


async def _wait_for_remote_server_handshake(process: asyncssh.SSHClientProcess[bytes]) -> None:
    """Discard login output until the server program sends its handshake. Raises HostUnreachable."""
    received = b""
    while not received.endswith(frames.HELLO):
        line = await process.stdout.readline()
        received += line
        if not line:
            stderr = (await process.stderr.read(2048)).decode("utf-8", "replace").strip()
            raise HostUnreachable(
                f"Python on the host failed to start the server program: {stderr.rpartition(chr(10))[2] or 'no output'}"
            )
        if len(received) > MAX_LOGIN_OUTPUT_BYTES:
            raise HostUnreachable("the host's login shell printed too much output before the server program started")


@dataclass(frozen=True, slots=True)
class SharedSshResources:
    """Resources shared by all SSH hosts of a gateway, and per-host limits."""

    clock: Clock
    #: Thread pool for local file I/O.
    disk: Executor
    #: Limits on concurrent connection attempts and on concurrent file transfers.
    connecting: asyncio.Semaphore
    transfers: asyncio.Semaphore
    backoff: PeerBackoff
    limiter: RateLimiter
    #: Returns how many more jobs may start across all hosts.
    count_free_job_slots: Callable[[], int]
    #: Maximum total size of the inputs that a host caches for later jobs.
    max_input_cache_bytes: int = 20 * host.GIB
    checkpoint_retention_s: float = 7 * 86_400.0
    poll_interval_s: float = POLL_INTERVAL_S
    #: The reservations of the gateway's artifact store, on whose disk the outputs of jobs arrive.
    reservations: DiskReservations | None = None
    #: The name of the gateway node, and the jobs that wait for files from its artifact store.
    gateway: str = ""
    waiting_jobs: WaitingJobs = field(default_factory=WaitingJobs)


async def connect_to_host_once(
    name: str, target: SshTarget, limits: SharedSshResources
) -> tuple[SshConnection, dict[str, Any]]:
    """Make one connection attempt. Return the connection and the host's response to `hello`.

    Raises HostUnreachable.
    """
    link = None
    async with limits.connecting:
        try:
            link = await SshConnection.open(target)
            hello = await link.call("hello")
            if not hello["boot_id"]:
                raise HostUnreachable(f"{name} runs {hello['platform']}, but SSH hosts must run Linux")
        except (HostUnreachable, RemoteError) as error:
            if link is not None:
                await link.close()
            limits.backoff.record_failure(name)
            log.warning(
                "event=host_unreachable host=%s retry_s=%.1f error=%s",
                name,
                limits.backoff.remaining_backoff_s(name),
                error,
            )
            raise error if isinstance(error, HostUnreachable) else HostUnreachable(str(error)) from error
    log.info("event=host_reached host=%s python=%s", name, hello["version"])
    return link, hello


class HostRebooted(Exception):  # noqa: N818
    """The host was rebooted, so none of its jobs are still running."""


class ReconnectingConnection:
    """A connection to one host that reconnects after failures, until the host reboots.

    `SshDriver.run` maintains the connection by calling `ensure_connected`, and `close_and_back_off` after a failure.
    All other code uses `call`. Use the connection from only one event loop.
    """

    def __init__(
        self, name: str, target: SshTarget, limits: SharedSshResources, link: SshConnection, hello: Mapping[str, Any]
    ) -> None:
        """Wrap the open connection `link`. `hello` is the host's response to the `hello` request."""
        self.name = name
        self.boot_id = str(hello["boot_id"])
        self.hello = hello
        #: Set after the agent has joined the cluster. Each new connection claims the host with this incarnation.
        self.incarnation: int | None = None
        self._target = target
        self._limits = limits
        self._link: SshConnection | None = link
        self._ready = asyncio.Event()
        self._ready.set()
        self._stopped = False
        #: Wakes the task that maintains the connection.
        self.wake = asyncio.Event()
        self.update_clock_offset_and_disk_usage(hello)

    @classmethod
    async def open(cls, name: str, target: SshTarget, limits: SharedSshResources) -> ReconnectingConnection:
        """Connect, retrying until the host responds."""
        while True:
            try:
                link, hello = await connect_to_host_once(name, target, limits)
            except HostUnreachable:
                await asyncio.sleep(limits.backoff.remaining_backoff_s(name))
                continue
            return cls(name, target, limits, link, hello)

    async def ensure_connected(self) -> SshConnection:
        """Return the connection, reconnecting if necessary. Raises HostUnreachable, HostRebooted and RemoteError."""
        if self._link is not None:
            return self._link
        link, hello = await connect_to_host_once(self.name, self._target, self._limits)
        try:
            self.update_clock_offset_and_disk_usage(hello)
            if self.incarnation is not None:
                await link.call("claim", incarnation=self.incarnation, held=None)
        except BaseException:
            await link.close()
            raise
        self._link = link
        self._ready.set()
        return link

    async def close_and_back_off(self, error: HostUnreachable) -> None:
        """Close a failed connection and wait until the next attempt is due."""
        link, self._link = self._link, None
        self._ready.clear()
        if link is not None:
            log.warning("event=host_lost host=%s error=%s", self.name, error)
            self._limits.backoff.record_failure(self.name)
            await link.close()
        await asyncio.sleep(self._limits.backoff.remaining_backoff_s(self.name))

    def stop_reconnecting(self) -> None:
        """Stop reconnecting, so that current and future calls fail instead of waiting for a connection."""
        self._stopped = True
        self._ready.set()

    async def close(self) -> None:
        """Close the current connection."""
        if self._link is not None:
            await self._link.close()

    def update_clock_offset_and_disk_usage(self, response: Mapping[str, Any]) -> None:
        """Update the clock offset and disk usage from a response. Raises HostRebooted."""
        if response["boot_id"] != self.boot_id:
            raise HostRebooted(f"{self.name} was rebooted")
        now = self._limits.clock.boot_s()
        self._last_response_s = now
        #: A lower bound on the host's clock minus the local clock.
        self._clock_offset_s = float(response["boot_s"]) - now
        self.disk = host.DiskSpace(*response["disk"])

    def is_reachable(self) -> bool:
        return self._link is not None and self._limits.clock.boot_s() - self._last_response_s < REACHABLE_WINDOW_S

    def convert_local_time_to_host_clock(self, at_s: float) -> float:
        """Convert a local boot time to the host's clock. The result may be slightly early, but is never late."""
        return at_s + self._clock_offset_s

    async def call(self, op: str, body: bytes = b"", **fields: Any) -> Any:
        """Send a request, and resend it over the next connection if the current connection is lost.

        Raises RemoteError, and HostUnreachable if reconnecting has stopped.
        """
        while True:
            link = await self.wait_for_connection()
            try:
                return await link.call(op, body, **fields)
            except HostUnreachable:
                self.request_reconnect(link)

    async def wait_for_connection(self) -> SshConnection:
        """Wait for a connection and return it. Raises HostUnreachable after `stop_reconnecting` has been called."""
        while True:
            await self._ready.wait()
            if self._stopped:
                raise HostUnreachable(f"the connection to {self.name} is closed")
            if self._link is not None:
                return self._link
            self._ready.clear()

    def request_reconnect(self, link: SshConnection) -> None:
        """Report that a request over `link` failed, so that the polling task reconnects."""
        if self._link is link and not self._stopped:
            self._ready.clear()
            self.wake.set()
