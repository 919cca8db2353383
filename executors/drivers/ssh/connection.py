"""Connections to SSH hosts, and requests to the server program (`remote`) that runs there.

The program is sent with every connection, so a host needs only an SSH server and Python 3.8.

Every request may be repeated, so one that was interrupted is sent again over the next connection. Leases end at a time
of the host's own boot-time clock. Each answer contains a reading of that clock, which is slightly old when it arrives,
so a lease that is converted with it ends too early rather than too late.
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
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from executors.drivers.ssh import remote
from executors.drivers.ssh.login import CONNECT_S, HostUnreachable, SshTarget, connection_errors, log_in, sentence_of
from executors.drivers.ssh.remote import frames
from executors.jobs import checkpoint_archive, checkpoint_snapshot
from executors.machine import cgroups, host
from executors.machine.host import Clock
from executors.process import control as process_control
from executors.process import shim, tree_commit
from executors.storage import file_copies
from executors.storage.limits import PeerBackoff, RateLimiter

if TYPE_CHECKING:
    import asyncssh


log = logging.getLogger(__name__)

#: the connection ends when an answer takes longer
ANSWER_S = 30.0
#: the most that a login may print before the server program answers
MAX_GREETING_BYTES = 64 * 1024
_ONE_LINE = "import sys;f=sys.stdin.buffer;exec(compile(f.read(int(f.readline())),'ringrift','exec'))"
_BOOT = """
import json, os
sent = json.loads(f.read(int(f.readline())))
root = os.path.abspath(os.path.expanduser(sent["root"]))
lib = os.path.join(root, "lib", sent["digest"])
for name, text in sent["files"].items():
    path = os.path.join(lib, name)
    if not os.path.exists(path):
        os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
        with open(path + "." + str(os.getpid()), "w") as file:
            file.write(text)
        os.replace(path + "." + str(os.getpid()), path)
sys.path.insert(0, lib)
from executors.drivers.ssh.remote import server
server.main(root, f, sys.stdout.buffer)
"""
#: time between polls of a host that has jobs
LOOK_S = 1.0
#: a host counts as reachable if it answered within this time
REACHED_S = 15.0


class RemoteError(OSError):
    """A request failed on the host; `kind` is the name of the exception there."""

    def __init__(self, kind: str, text: str) -> None:
        super().__init__(text)
        self.kind = kind


class SshConnection:
    """One connection, which can carry many requests at a time. Belongs to the event loop that opened it."""

    def __init__(self, connection: asyncssh.SSHClientConnection, process: asyncssh.SSHClientProcess[bytes]) -> None:
        self._connection = connection
        self._process = process
        self._number = 0
        self._waiting: dict[int, asyncio.Future[tuple[dict[str, Any], bytes]]] = {}
        self._writing = asyncio.Lock()
        self._stderr = b""
        #: why the connection ended; empty while it is open
        self.broken = ""
        self._tasks = [asyncio.create_task(self._listen()), asyncio.create_task(self._read_stderr())]

    @classmethod
    async def open(cls, target: SshTarget) -> SshConnection:
        """Raises HostUnreachable."""
        connection = await log_in(target)
        try:
            async with asyncio.timeout(CONNECT_S):
                command = f"exec {shlex.quote(target.python)} -X utf8 -I -S -c {shlex.quote(_ONE_LINE)}"
                process = await connection.create_process(command, encoding=None)
                with contextlib.suppress(BrokenPipeError):  # Python has ended already; stderr says why
                    process.stdin.write(_bootstrap(target.root))
                await _await_hello(process)
        except BaseException as error:
            connection.abort()
            if isinstance(error, connection_errors()):
                raise HostUnreachable(f"{target.user}@{target.address}: {sentence_of(error)}") from error
            raise
        return cls(connection, process)

    async def call(self, op: str, body: bytes = b"", *, within_s: float = ANSWER_S, **fields: Any) -> Any:
        """Send a request; returns the answer, with its data as `body`. Raises HostUnreachable and RemoteError."""
        if self.broken:
            raise HostUnreachable(self.broken)
        self._number += 1
        number = self._number
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(within_s):
                async with self._writing:
                    self._process.stdin.write(frames.frame({"id": number, "op": op, **fields}, body))
                    await self._process.stdin.drain()
                header, data = await answer
        except TimeoutError:
            self.abort(f"it did not answer {op} within {within_s:g} s")
            raise HostUnreachable(self.broken) from None
        except connection_errors() as error:
            self.abort(sentence_of(error))
            raise HostUnreachable(self.broken) from error
        finally:
            self._waiting.pop(number, None)
        if "error" in header:
            raise RemoteError(str(header["error"]), str(header.get("text", ""))[:4096])
        header["body"] = data
        return header

    def abort(self, reason: str) -> None:
        """End the connection at once; all waiting requests fail."""
        if not self.broken:
            self.broken = reason or "the connection is closed"
        self._connection.abort()
        for answer in self._waiting.values():
            if not answer.done():
                answer.set_exception(HostUnreachable(self.broken))
                # Who has not sent all of the request fails without it, and asyncio reports errors that nobody has seen.
                answer.exception()

    async def close(self) -> None:
        self.abort("it was closed")
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        with contextlib.suppress(*connection_errors()):
            await self._connection.wait_closed()

    async def _listen(self) -> None:
        stream, lengths = self._process.stdout, frames.LENGTHS
        try:
            while True:
                header_bytes, body_bytes = lengths.unpack(await stream.readexactly(lengths.size))
                if header_bytes > frames.MAX_HEADER_BYTES or body_bytes > frames.MAX_BODY_BYTES:
                    self.abort("it sent a frame that is too large")
                    return
                header = json.loads(await stream.readexactly(header_bytes))
                body = await stream.readexactly(body_bytes)
                answer = self._waiting.get(header.pop("id"))
                if answer is not None and not answer.done():
                    answer.set_result((header, body))
        except connection_errors() as error:
            last = self._stderr.decode("utf-8", "replace").strip().rpartition("\n")[2]
            self.abort(f"the connection was lost: {last or sentence_of(error)}"[:500])

    async def _read_stderr(self) -> None:
        """Keep the end of stderr for the error message."""
        with contextlib.suppress(*connection_errors()):
            while data := await self._process.stderr.read(4096):
                self._stderr = (self._stderr + data)[-2048:]


def _bootstrap(root: str) -> bytes:
    files = programs()
    digest = hashlib.sha256(json.dumps(files, sort_keys=True).encode()).hexdigest()[:32]
    sent = json.dumps({"root": root, "digest": digest, "files": files}).encode()
    boot = _BOOT.encode()
    return b"%d\n%b%d\n%b" % (len(boot), boot, len(sent), sent)


def programs() -> Mapping[str, str]:
    """The modules that are sent to a host: path to text."""
    modules = [shim, process_control, tree_commit, cgroups, checkpoint_archive, checkpoint_snapshot, file_copies]
    files = {module.__name__.replace(".", "/") + ".py": Path(str(module.__file__)) for module in modules}
    folder = Path(str(remote.__file__)).parent
    files |= {f"executors/drivers/ssh/remote/{file.name}": file for file in folder.glob("*.py")}
    texts = {path: file.read_text(encoding="utf-8") for path, file in sorted(files.items())}
    packages = {str(folder) for path in texts for folder in PurePosixPath(path).parents if folder.name}
    return {**{f"{package}/__init__.py": "" for package in sorted(packages)}, **texts}


async def _await_hello(process: asyncssh.SSHClientProcess[bytes]) -> None:
    """Skip what the login prints until the server program answers. Raises HostUnreachable."""
    heard = b""
    while not heard.endswith(frames.HELLO):
        line = await process.stdout.readline()
        heard += line
        if not line:
            words = (await process.stderr.read(2048)).decode("utf-8", "replace").strip()
            raise HostUnreachable(
                f"its Python did not start the server program: {words.rpartition(chr(10))[2] or 'no output'}"
            )
        if len(heard) > MAX_GREETING_BYTES:
            raise HostUnreachable("its login prints too much before the server program answers")


@dataclass(frozen=True, slots=True)
class SshLimits:
    """What the hosts of one gateway share, and the limits of each host."""

    clock: Clock
    #: threads for local files
    disk: Executor
    #: limit the hosts that are connected to, and the files that are transferred, at a time
    connecting: asyncio.Semaphore
    transfers: asyncio.Semaphore
    backoff: PeerBackoff
    limiter: RateLimiter
    #: how many more jobs may start on all hosts together
    room: Callable[[], int]
    #: inputs that a host keeps for later jobs
    files_kept_bytes: int = 20 * host.GIB
    checkpoints_kept_s: float = 7 * 86_400.0
    look_s: float = LOOK_S


async def connect(name: str, target: SshTarget, limits: SshLimits) -> tuple[SshConnection, dict[str, Any]]:
    """Try once to connect; returns the connection and the host's answer to `hello`.

    Raises HostUnreachable.
    """
    link = None
    async with limits.connecting:
        try:
            link = await SshConnection.open(target)
            hello = await link.call("hello")
            if not hello["boot_id"]:
                raise HostUnreachable(f"{name} is {hello['platform']}; hosts without an agent run Linux")
        except (HostUnreachable, RemoteError) as error:
            if link is not None:
                await link.close()
            limits.backoff.failed(name)
            log.warning(
                "event=host_unreachable host=%s retry_s=%.1f error=%s", name, limits.backoff.wait_s(name), error
            )
            raise error if isinstance(error, HostUnreachable) else HostUnreachable(str(error)) from error
    log.info("event=host_reached host=%s python=%s", name, hello["version"])
    return link, hello


class HostRebooted(Exception):  # noqa: N818
    """The host was rebooted, so all its jobs have ended."""


class ReconnectingConnection:
    """The connection to one host during one of its boots, made again when it is lost.

    `SshDriver.run` maintains it: it calls `up`, and `lost` after a failure. All others use `call`. Belongs to one event
    loop.
    """

    def __init__(
        self, name: str, target: SshTarget, limits: SshLimits, link: SshConnection, hello: Mapping[str, Any]
    ) -> None:
        """`hello` is the host's answer to `hello` over `link`."""
        self.name = name
        self.boot_id = str(hello["boot_id"])
        self.hello = hello
        #: set when the agent has joined; each new connection claims the host with it
        self.incarnation: int | None = None
        self._target = target
        self._limits = limits
        self._link: SshConnection | None = link
        self._ready = asyncio.Event()
        self._ready.set()
        self._over = False
        #: wakes the maintaining task
        self.wake = asyncio.Event()
        self.update(hello)

    @classmethod
    async def open(cls, name: str, target: SshTarget, limits: SshLimits) -> ReconnectingConnection:
        """Connect, and retry until the host answers."""
        while True:
            try:
                link, hello = await connect(name, target, limits)
            except HostUnreachable:
                await asyncio.sleep(limits.backoff.wait_s(name))
                continue
            return cls(name, target, limits, link, hello)

    async def up(self) -> SshConnection:
        """Connect if there is no connection. Raises HostUnreachable, HostRebooted and RemoteError."""
        if self._link is not None:
            return self._link
        link, hello = await connect(self.name, self._target, self._limits)
        try:
            self.update(hello)
            if self.incarnation is not None:
                await link.call("claim", incarnation=self.incarnation, held=None)
        except BaseException:
            await link.close()
            raise
        self._link = link
        self._ready.set()
        return link

    async def lost(self, error: HostUnreachable) -> None:
        """Close a failed connection, and wait until the next try is due."""
        link, self._link = self._link, None
        self._ready.clear()
        if link is not None:
            log.warning("event=host_lost host=%s error=%s", self.name, error)
            self._limits.backoff.failed(self.name)
            await link.close()
        await asyncio.sleep(self._limits.backoff.wait_s(self.name))

    def end(self) -> None:
        """Make all present and later calls fail that would wait for another connection."""
        self._over = True
        self._ready.set()

    async def close(self) -> None:
        """End the connection."""
        if self._link is not None:
            await self._link.close()

    def update(self, answer: Mapping[str, Any]) -> None:
        """Take the state of the host from an answer. Raises HostRebooted."""
        if answer["boot_id"] != self.boot_id:
            raise HostRebooted(f"{self.name} was rebooted")
        now = self._limits.clock.boot_s()
        self._answered_s = now
        #: the host's clock minus this machine's, or less
        self._ahead_s = float(answer["boot_s"]) - now
        self.disk = host.Disk(*answer["disk"])

    def reached(self) -> bool:
        return self._link is not None and self._limits.clock.boot_s() - self._answered_s < REACHED_S

    def host_time(self, at_s: float) -> float:
        """Convert a time of this machine's clock to the host's, or to a little earlier."""
        return at_s + self._ahead_s

    async def call(self, op: str, body: bytes = b"", **fields: Any) -> Any:
        """Send a request, again over the next connection when this one is lost.

        Raises RemoteError, and HostUnreachable when there will be no other connection.
        """
        while True:
            link = await self.connected()
            try:
                return await link.call(op, body, **fields)
            except HostUnreachable:
                self.cut(link)

    async def connected(self) -> SshConnection:
        """Wait for a connection. Raises HostUnreachable after `end`."""
        while True:
            await self._ready.wait()
            if self._over:
                raise HostUnreachable(f"the connection to {self.name} is closed")
            if self._link is not None:
                return self._link
            self._ready.clear()

    def cut(self, link: SshConnection) -> None:
        """Report that a request over `link` failed, so that the maintaining task connects again."""
        if self._link is link and not self._over:
            self._ready.clear()
            self.wake.set()
